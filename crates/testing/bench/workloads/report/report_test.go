package report

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func cost(workload, program string, size int, micros float64) Sample {
	return Sample{Case: Case{Workload: workload, Size: size}, Program: program, Unit: "key", Values: Values{CPU: micros, Memory: 1}}
}

func merged(t *testing.T, samples ...Sample) (results Results) {
	t.Helper()
	succeed(t, results.Merge("here", samples))
	return results
}

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestMergingReplacesOnlyTheSameCaseAndProgram(t *testing.T) {
	kept := []Sample{cost("a", "etcd", 10, 4), cost("a", Quorate, 100, 3), cost("b", Quorate, 10, 2)}
	path := filepath.Join(t.TempDir(), "results.json")
	succeed(t, merged(t, append(kept, cost("a", Quorate, 10, 8))...).Write(path))

	results, err := Read(path)
	succeed(t, err)
	newer := cost("a", Quorate, 10, 1)
	succeed(t, results.Merge("here", []Sample{newer}))

	if want := append([]Sample{newer}, kept...); !reflect.DeepEqual(results.Samples, want) {
		t.Errorf("got %v, want %v", results.Samples, want)
	}
	if results.Merge("elsewhere", nil) == nil {
		t.Error("results of another machine were accepted")
	}
}

func TestEachKindOfTargetCanBeMissed(t *testing.T) {
	batches := func(cpus int, puts float64) Sample {
		return Sample{Case: Case{"syncs", 10, cpus}, Program: Quorate, Values: Values{PutsPerSync: puts}}
	}
	results := merged(t,
		cost("cold/get", Quorate, 10, 8), cost("cold/get", "etcd", 10, 10), cost("cold/get", Quorate, 100, 16),
		cost("cold/list-whole", Quorate, 10, 8), cost("cold/list-whole", "etcd", 10, 10),
		batches(0, 500), batches(2, 100), batches(8, 90), batches(64, 75),
	)

	want := []string{
		"cold/list-whole, size 10: CPU, µs is 0.80x that of etcd; the target is 0.7x",
		"syncs, size 10, 64 CPUs: puts per sync is 0.75x that of 2 CPUs; the target is 0.8x",
		"cold/get, size 100: CPU, µs is 2x that of size 10; the target is 1.5x",
	}
	if got := results.Misses(); !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTheRealPagesShowALossToTheBetterEtcdFirst(t *testing.T) {
	root := t.TempDir()
	succeed(t, os.CopyFS(filepath.Join(root, "docs"), os.DirFS("../../../../../docs")))
	results := merged(t,
		cost("a/won", Quorate, 10, 1), cost("a/won", "etcd 1", 10, 2),
		cost("b/lost", Quorate, 10, 3000), cost("b/lost", "etcd 1", 10, 6000), cost("b/lost", "etcd 2", 10, 2000),
	)
	succeed(t, results.WritePages(root))

	if tables, want := results.Tables(), "| 3,000 | 2,000 | 1.50 |"; !strings.Contains(tables, want) {
		t.Errorf("the tables lack %q:\n%s", want, tables)
	}

	for page, parts := range map[string][]string{
		"reference/performance.md": {"more than etcd in 1: `b/lost` (1.50x)", "The machine has here.", plotPath},
		plotPath:                   {"b/lost", lossColor, "a/won", winColor},
	} {
		text, err := os.ReadFile(filepath.Join(root, "docs", page))
		succeed(t, err)
		rest := string(text)
		for _, part := range parts {
			var found bool
			if _, rest, found = strings.Cut(rest, part); !found {
				t.Errorf("%s lacks %q, or has it out of order", page, part)
			}
		}
	}
}
