// Runs a group of workloads, and measures each.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"quorate.example/workloads/report"
)

// errComplete ends a group after the last of its selected workloads.
var errComplete = errors.New("all selected workloads have been measured")

// A run is one group of workloads against one program.
type run struct {
	options options
	group   group
	program program
	size    int
	cpus    int // 0: the real number

	*etcd.Client // of the first member
	ctx          context.Context
	dir          string
	members      []*member
	cleanups     []func() // called in reverse order

	exitedCPU time.Duration // of the processes that have exited
	memory    peak
	samples   []report.Sample
}

// A peak is the most anonymous memory that any one process has had, in KiB.
type peak struct {
	lock sync.Mutex
	kib  float64
}

func (p *peak) observe(kib float64) {
	p.lock.Lock()
	defer p.lock.Unlock()
	p.kib = max(p.kib, kib)
}

// take returns the peak since the last call.
func (p *peak) take() float64 {
	p.lock.Lock()
	defer p.lock.Unlock()
	kib := p.kib
	p.kib = 0
	return kib
}

func (r *run) execute(ctx context.Context) error {
	dir := must(os.MkdirTemp("", "workloads"))
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	r.dir = dir
	r.ctx = ctx

	err := attempt(func() {
		r.group.run(r)
		// Some versions of etcd lack a workload, but Quorate has them all.
		expect(!r.program.isQuorate() || len(r.missing()) == 0, "unknown workloads %q", r.missing())
	})
	if errors.Is(err, errComplete) {
		err = nil
	}

	cancel()
	for _, cleanup := range slices.Backward(r.cleanups) {
		err = errors.Join(err, attempt(cleanup))
	}
	r.cleanups = nil
	return err
}

func (r *run) atEnd(cleanup func()) { r.cleanups = append(r.cleanups, cleanup) }

func (r *run) isSelected(name string) bool { return r.options.only.includes(r.group.name + "/" + name) }

// missing returns the workloads of this group that -only names, and that have no sample yet.
func (r *run) missing() (names []string) {
	for _, name := range r.options.only {
		isMeasured := slices.ContainsFunc(r.samples, func(s report.Sample) bool { return s.Workload == name })
		if strings.HasPrefix(name, r.group.name+"/") && !isMeasured {
			names = append(names, name)
		}
	}
	return names
}

// measure runs a workload if it is selected, and records its CPU time for each of count units.
func (r *run) measure(name string, count int, unit string, work func()) {
	if r.isSelected(name) {
		r.prepare(name, count, unit, work)
	}
}

// repeat measures count requests from concurrent workers.
func (r *run) repeat(name string, count, workers int, request func(int)) {
	r.measure(name, count, "request", func() { parallel(count, workers, request) })
}

// prepare is like measure, for a workload that later ones depend on. It runs even if not selected.
func (r *run) prepare(name string, count int, unit string, work func()) {
	preload(filepath.Join(r.dir, r.members[0].name))
	if r.options.perf != "" && r.isSelected(name) && r.program.isQuorate() && r.members[0].cmd != nil {
		stop := r.profile(name)
		defer stop()
	}

	r.memory.take()
	before := r.cpuTime()
	work()
	// etcd commits its backend every 100 ms.
	time.Sleep(120 * time.Millisecond)
	micros := float64((r.cpuTime() - before).Microseconds())

	r.record(name, unit, report.Values{report.CPU: micros / float64(count), report.Memory: r.memory.take() / 1024})
}

// record keeps the values of a selected workload. The unit is that of its CPU time, if it has one.
func (r *run) record(name, unit string, values report.Values) {
	check(r.ctx.Err())
	if !r.isSelected(name) {
		return
	}
	sample := report.Sample{
		Case:    report.Case{Workload: r.group.name + "/" + name, Size: r.size, CPUs: r.cpus},
		Program: r.program.name,
		Build:   r.program.build,
		Unit:    unit,
		Values:  values,
	}
	r.samples = append(r.samples, sample)
	fmt.Fprintln(os.Stderr, time.Now().Format(time.TimeOnly), sample.Summary())

	wantsWholeGroup := len(r.options.only) == 0 || slices.Contains(r.options.only, r.group.name)
	if !wantsWholeGroup && len(r.missing()) == 0 {
		check(errComplete)
	}
}

// profile records the first member with perf.
func (r *run) profile(name string) (stop func()) {
	check(os.MkdirAll(r.options.perf, 0o755))
	path := filepath.Join(r.options.perf, r.group.name+"-"+name)
	perf := exec.Command("perf", "record", "-q", "-o", path, "-p", fmt.Sprint(r.members[0].cmd.Process.Pid))
	perf.Stderr = os.Stderr
	check(perf.Start())

	// perf takes a while to attach.
	time.Sleep(2 * time.Second)
	return func() {
		perf.Process.Signal(os.Interrupt)
		perf.Wait()
	}
}

// cpuTime returns the total of all members and tools so far.
func (r *run) cpuTime() time.Duration {
	sum := r.exitedCPU
	for _, m := range r.members {
		if m.cmd != nil {
			// The ID that clock_getcpuclockid(3) returns. Unlike /proc, this clock counts nanoseconds.
			clock := int32(^m.cmd.Process.Pid<<3 | 2)
			var used unix.Timespec
			check(unix.ClockGettime(clock, &used))
			sum += time.Duration(used.Nano())
		}
	}
	return sum
}
