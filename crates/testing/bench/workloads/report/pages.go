// Writes a summary into the manual, between `<!-- workloads -->` and `<!-- /workloads -->`, and
// formats the full tables for standard output.

package report

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const (
	blockBegin = "<!-- workloads -->"
	blockEnd   = "<!-- /workloads -->"
	plotPath   = "img/workloads.svg"
)

// WritePages rewrites the plot and the performance page's summary in the repository at root.
func (r Results) WritePages(root string) error {
	rows := r.plotted()
	if len(rows) == 0 {
		return errors.New("the plot needs results of both Quorate and etcd")
	}

	docs := filepath.Join(root, "docs")
	return errors.Join(
		os.WriteFile(filepath.Join(docs, plotPath), []byte(r.plot(rows)), 0o644),
		replaceBlock(filepath.Join(docs, "reference/performance.md"), r.summary(rows)),
	)
}

func replaceBlock(path, content string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	before, rest, _ := strings.Cut(string(text), blockBegin)
	_, after, found := strings.Cut(rest, blockEnd)
	if !found {
		return fmt.Errorf("%s needs %s, followed by %s", path, blockBegin, blockEnd)
	}
	return os.WriteFile(path, []byte(before+blockBegin+"\n\n"+content+blockEnd+after), 0o644)
}

// summary takes the sorted rows of the plot.
func (r Results) summary(rows []comparison) string {
	var losses []string
	for _, c := range rows {
		if c.ratio() > 1 {
			losses = append(losses, fmt.Sprintf("`%s` (%sx)", c.ours.Workload, number(c.ratio())))
		}
	}
	median := (rows[(len(rows)-1)/2].ratio() + rows[len(rows)/2].ratio()) / 2

	text := fmt.Sprintf("In the median of %d workloads at size %d, Quorate needs %sx etcd's CPU time.",
		len(rows), rows[0].ours.Size, number(median))
	if len(losses) > 0 {
		text += fmt.Sprintf(" It needs more than etcd in %d: %s.", len(losses), strings.Join(losses, ", "))
	}
	text += fmt.Sprintf(" The machine has %s.", r.Machine)
	return text + "\n\n![Quorate's CPU time and memory against etcd's, by workload](../" + plotPath + ")\n\n"
}

// setup names every build, because merged results can come from several.
func (r Results) setup() string {
	counts := map[string]int{}
	for _, s := range r.Samples {
		counts[fmt.Sprintf("%s `%s`", s.Program, s.Build)]++
	}

	var builds []string
	for _, build := range slices.Sorted(maps.Keys(counts)) {
		builds = append(builds, fmt.Sprintf("%s (%d)", build, counts[build]))
	}
	return fmt.Sprintf("- Machine: %s\n- Programs, by SHA-256, with their number of samples: %s\n\n", r.Machine, strings.Join(builds, ", "))
}

// Tables returns the machine, the builds and all results as Markdown.
func (r Results) Tables() string {
	var costs, others, growth, hosts []string
	for _, s := range r.ours() {
		switch {
		case s.CPUs != 0:
		case s.Unit != "":
			cpu, _ := r.bestEtcd(s, CPU)
			costs = append(costs, row(s, s.Unit, r.cells(s, CPU), r.cells(s, Memory), cpu.baseline.Program))
		default:
			for _, metric := range s.metrics() {
				others = append(others, row(s, string(metric), r.cells(s, metric)))
			}
		}
	}
	for _, c := range r.againstSmallerSize() {
		growth = append(growth, row(c.ours, fmt.Sprint(c.baseline.Size), c.ours.Unit, c.cells()))
	}
	for _, c := range r.againstFewestCPUs() {
		hosts = append(hosts, row(c.ours, string(c.metric), fmt.Sprint(c.ours.CPUs, " / ", c.baseline.CPUs), c.cells()))
	}

	return r.setup() +
		table("CPU time and memory", "Per | CPU, µs | etcd | Ratio | Memory, MiB | etcd | Ratio | CPU baseline", "---|--:|--:|--:|--:|--:|--:|---", costs) +
		table("Other measurements", "Measurement | Quorate | etcd | Ratio", "---|--:|--:|--:", others) +
		table("Growth with the size", "Smaller size | Per | CPU, µs | At the smaller size | Ratio", "--:|---|--:|--:|--:", growth) +
		table("Apparent CPUs", "Measurement | CPUs | With more | With fewer | Ratio", "---|--:|--:|--:|--:", hosts)
}

func table(title, headings, alignments string, rows []string) string {
	if len(rows) == 0 {
		return ""
	}
	return fmt.Sprintf("### %s\n\n| Workload | Size | %s |\n|---|--:|%s|\n%s\n", title, headings, alignments, strings.Join(rows, ""))
}

func row(s Sample, cells ...string) string {
	return fmt.Sprintf("| `%s` | %d | %s |\n", s.Workload, s.Size, strings.Join(cells, " | "))
}

// cells returns a value, and if there is a baseline, etcd's value and the ratio.
func (r Results) cells(ours Sample, metric Metric) string {
	if c, found := r.bestEtcd(ours, metric); found {
		return c.cells()
	}
	return number(ours.Values[metric]) + " |  | "
}

func (c comparison) cells() string {
	return number(c.ours.Values[c.metric]) + " | " + number(c.baseline.Values[c.metric]) + " | " + number(c.ratio())
}

// number formats a value with about three digits, and separates thousands.
func number(value float64) string {
	isWhole := value == float64(int64(value))
	switch {
	case isWhole:
	case value < 0.01:
		return fmt.Sprintf("%.4f", value)
	case value < 10:
		return fmt.Sprintf("%.2f", value)
	case value < 100:
		return fmt.Sprintf("%.1f", value)
	}

	text := fmt.Sprintf("%.0f", value)
	for at := len(text) - 3; at > 0; at -= 3 {
		text = text[:at] + "," + text[at:]
	}
	return text
}
