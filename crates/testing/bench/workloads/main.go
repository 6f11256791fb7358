// Workloads compares the CPU time and memory that one member of Quorate and of etcd need for the
// same requests. ../README.md describes the method. It runs only on Linux.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"quorate.example/workloads/report"
)

// The exit statuses are those of quorate-bench.
const (
	exitCannotRun    = 1
	exitFailed       = 2
	exitMissedTarget = 3
)

// A group is a series of workloads that share a member and its data.
type group struct {
	name      string
	run       func(*run)
	sizeMax   int
	needsRoot bool
	supports  func(program) bool // nil: every program
}

var groups = []group{
	{name: "cold", run: cold, sizeMax: 200},
	{name: "small", run: small, sizeMax: 200},
	{name: "history", run: history, sizeMax: 200},
	{name: "watch", run: watch, sizeMax: 100},
	{name: "lease", run: lease, sizeMax: 100},
	{name: "lock", run: lock, sizeMax: 20},
	{name: "large", run: large, sizeMax: 15},
	{name: "auth", run: auth, sizeMax: 100},
	{name: "tls", run: handshakes, sizeMax: 40},
	{name: "json", run: gateway, sizeMax: 100},
	{name: "v2", run: v2, sizeMax: 100, supports: program.hasV2},
	{name: "cores", run: cores, sizeMax: 60},
	{name: "limit", run: limit, sizeMax: 20, supports: program.isQuorate},
	{name: "slow-syncs", run: slowSyncs, sizeMax: 60, needsRoot: true},
	{name: "slow-reads", run: slowReads, sizeMax: 100, needsRoot: true},
}

type options struct {
	only             selection
	sizes, cpus      []int
	out, docs, perf  string
	checks, showsLog bool
}

func main() {
	if len(os.Args) > 1 && os.Args[1] == serveDiskCommand {
		serveDisk(os.Args[2:])
		return
	}

	status := 0
	if err := attempt(func() { status = compare(parseFlags()) }); err != nil {
		fmt.Fprintln(os.Stderr, "workloads:", err)
		status = exitCannotRun
	}
	os.Exit(status)
}

// parseFlags returns the options, and the paths of the programs.
func parseFlags() (options, []string) {
	o := options{sizes: []int{10}, cpus: []int{0}}
	flags := flag.NewFlagSet("workloads", flag.ContinueOnError)
	flags.Usage = func() {
		fmt.Fprintln(flags.Output(), "usage: scripts/bench-workloads.sh [FLAGS] [QUORATE] [ETCD...]")
		flags.PrintDefaults()
	}
	flags.Func("only", "comma-separated `names` of groups or workloads, such as watch,cold/get", o.only.parse)
	flags.Func("sizes", "comma-separated `multiples` of each group's base size (default 10)", numbers(&o.sizes))
	flags.Func("cpus", "comma-separated `numbers` of CPUs that Quorate sees (default: the real number)", numbers(&o.cpus))
	flags.StringVar(&o.out, "out", "", "JSON `file` to merge the results into")
	flags.StringVar(&o.docs, "docs", "", "`root` of the repository whose summary and plot to rewrite from -out")
	flags.StringVar(&o.perf, "perf", "", "`directory` for a perf profile of each of Quorate's workloads")
	flags.BoolVar(&o.checks, "check", false, "exit with status 3 if a result misses its target")
	flags.BoolVar(&o.showsLog, "v", false, "show the servers' logs")

	if err := flags.Parse(os.Args[1:]); errors.Is(err, flag.ErrHelp) {
		os.Exit(0)
	} else if err != nil {
		os.Exit(exitCannotRun)
	}
	expect(flags.NArg() > 0 || o.out != "", "name the programs to measure, or saved results with -out; see -help")
	expect(o.docs == "" || o.out != "", "-docs needs -out")
	return o, flags.Args()
}

// numbers returns a parser for a flag with a list of numbers.
func numbers(list *[]int) func(string) error {
	return func(text string) error {
		*list = nil
		for word := range strings.SplitSeq(text, ",") {
			number, err := strconv.Atoi(word)
			if err != nil || number < 1 || number > 1024 {
				return errors.New("expected numbers from 1 to 1024")
			}
			*list = append(*list, number)
		}
		return nil
	}
}

// compare measures the programs, prints the selected results, and returns the exit status.
func compare(o options, paths []string) int {
	results, err := report.Read(o.out)
	if len(paths) == 0 || !errors.Is(err, os.ErrNotExist) {
		check(err)
	}
	hasFailed := len(paths) > 0 && !measureAll(o, plan(o, paths), &results)
	if o.docs != "" {
		check(results.WritePages(o.docs))
	}

	results.Samples = slices.DeleteFunc(results.Samples, func(s report.Sample) bool {
		return !o.only.includes(s.Workload)
	})
	expect(hasFailed || len(results.Samples) > 0, "there are no results for these workloads")
	fmt.Print(results.Tables())
	misses := results.Misses()
	for _, miss := range misses {
		fmt.Println("Missed:", miss)
	}

	switch {
	case hasFailed:
		return exitFailed
	case o.checks && len(misses) > 0:
		return exitMissedTarget
	}
	return 0
}

// plan lists the runs. The programs take turns in each group, because a machine's speed drifts.
func plan(o options, paths []string) (runs []*run) {
	var programs []program
	for _, path := range paths {
		p := identify(path)
		isRepeated := slices.ContainsFunc(programs, func(other program) bool { return other.name == p.name })
		expect(!isRepeated, "%s is named twice", p.name)
		expect(p.isQuorate() || o.cpus[0] == 0, "-cpus works only with Quorate, not with %s", p.name)
		programs = append(programs, p)
	}

	for _, g := range groups {
		if !o.only.includes(g.name) {
			continue
		}
		expect(slices.Max(o.sizes) <= g.sizeMax, "the largest size of %s is %d; select other groups with -only", g.name, g.sizeMax)
		expect(!g.needsRoot || os.Geteuid() == 0, "%s needs root; select other groups with -only", g.name)

		for _, size := range o.sizes {
			for _, cpus := range o.cpus {
				for _, p := range programs {
					if g.supports == nil || g.supports(p) {
						runs = append(runs, &run{options: o, group: g, program: p, size: size, cpus: cpus})
					}
				}
			}
		}
	}
	return runs
}

// measureAll saves the results after each run, and reports whether all runs succeeded.
func measureAll(o options, runs []*run, results *report.Results) bool {
	if slices.ContainsFunc(runs, func(r *run) bool { return r.group.needsRoot }) {
		enterMountNamespace()
	}
	save := func(samples []report.Sample) {
		check(results.Merge(describeMachine(), samples))
		if o.out != "" {
			check(results.Write(o.out))
		}
	}
	// An unusable file should not cost a run.
	save(nil)

	// The first signal lets the current run remove its data. The second ends the program at once.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)

	succeeded := true
	for _, r := range runs {
		if err := r.execute(ctx); err != nil {
			fmt.Fprintf(os.Stderr, "%s failed with %s: %v\n", r.group.name, r.program.name, err)
			succeeded = false
		}
		save(r.samples)
		expect(ctx.Err() == nil, "interrupted")
	}
	return succeeded
}

// A selection holds names of groups and workloads. An empty one selects everything.
type selection []string

func (s *selection) parse(text string) error {
	for name := range strings.SplitSeq(text, ",") {
		groupName, _, _ := strings.Cut(name, "/")
		if !slices.ContainsFunc(groups, func(g group) bool { return g.name == groupName }) {
			return fmt.Errorf("unknown group %q; crates/testing/bench/README.md lists them", groupName)
		}
		*s = append(*s, name)
	}
	return nil
}

// includes reports whether the selection has this name, its group, or one of its workloads.
func (s selection) includes(name string) bool {
	return len(s) == 0 || slices.ContainsFunc(s, func(wanted string) bool {
		return wanted == name || strings.HasPrefix(name, wanted+"/") || strings.HasPrefix(wanted, name+"/")
	})
}
