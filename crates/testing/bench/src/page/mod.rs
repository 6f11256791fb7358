//! Writes results into the documentation, between `<!-- bench:NAME -->` and `<!-- /bench -->`.

mod plot;

use crate::report::number;
use crate::results::Results;
use crate::row::{self, QUORATE};
use crate::suite::trial::Metric::{Cpu, Memory, P50, P99, Throughput};
use crate::suite::{self, nodes, rates, recovery};
use anyhow::{Context, Result};
use std::path::Path;

const END: &str = "<!-- /bench -->";
const PLOT: &str = "img/rates.svg";

/// Published sections that have no table on the page. Their results are only in the JSON file.
const WITHOUT_TABLE: [&str; 4] = ["sweep-cloud", "slow-disks", "largest", "faults"];

/// The READMEs. Each array of two texts below has their languages in this order.
const READMES: [&str; 2] = ["README.md", "README.zh-CN.md"];
const MISSING: [&str; 2] = ["Not measured yet.\n", "尚未测量。\n"];
const HEADINGS: [&str; 2] = ["Three members, unless noted", "三个成员（另有说明除外）"];

/// The rows of the READMEs: the arguments of [`Results::row`], and the labels.
const HEADLINES: [([&str; 3], [&str; 2]); 12] = [
    (
        ["sweep", "3 members, 1,000 ", P50.label()],
        [
            "1,000 puts/s: median latency, ms",
            "每秒 1,000 次写入：延迟中位数（ms）",
        ],
    ),
    (
        ["sweep", "1 member, 1,000 ", P50.label()],
        ["The same on one member", "同上，单个成员"],
    ),
    (
        ["sweep", "3 members, 1,000 ", P99.label()],
        [
            "1,000 puts/s: p99 latency, ms",
            "每秒 1,000 次写入：p99 延迟（ms）",
        ],
    ),
    (
        ["sweep", "1 member, 1,000 ", P99.label()],
        ["The same on one member", "同上，单个成员"],
    ),
    (
        ["sweep", "3 members, 1,000 ", Cpu.label()],
        [
            "1,000 puts/s: CPU per put, µs",
            "每秒 1,000 次写入：每次的 CPU 时间（µs）",
        ],
    ),
    (
        ["rates", rates::SATURATED, Throughput.label()],
        ["Saturated: 256 B puts/s", "满载：每秒写入数（256 B）"],
    ),
    (
        ["rates", rates::READS, Throughput.label()],
        ["Saturated: linearizable gets/s", "满载：每秒线性一致读取数"],
    ),
    (
        ["txn-put", "", Throughput.label()],
        [
            "etcd's `benchmark txn-put`, 5 KB, TLS: transactions/s",
            "etcd 的 `benchmark txn-put`（5 KB，TLS）：每秒事务数",
        ],
    ),
    (
        ["nodes-3", "", nodes::SUSTAINED],
        [
            "Simulated Kubernetes load, short runs: nodes",
            "模拟 Kubernetes 负载（短时运行）：节点数",
        ],
    ),
    (
        ["nodes-1", "", nodes::SUSTAINED],
        ["The same on one member", "同上，单个成员"],
    ),
    (
        ["single", "1,000,000 keys", Memory.label()],
        [
            "One member with a million keys: memory, MiB",
            "单个成员，一百万个键：内存（MiB）",
        ],
    ),
    (
        ["rates", rates::KILL, recovery::BLOCKED],
        [
            "Failover after `kill -9` of the leader, ms",
            "`kill -9` 领导者后的故障切换（ms）",
        ],
    ),
];

/// Rewrites every generated block, so that no figure of an earlier run remains.
pub(crate) fn write(results: &Results, root: &Path) -> Result<()> {
    let page = root.join("docs/reference/performance.md");
    replace(&page, "setup", &setup(results))?;
    for name in suite::published().filter(|name| !WITHOUT_TABLE.contains(name)) {
        let format = if name.starts_with("sweep") {
            row::compact_table
        } else {
            row::table
        };
        replace(
            &page,
            name,
            &results
                .sections
                .get(name)
                .map_or(MISSING[0].into(), |measured| measured.table(format)),
        )?;
    }
    let mut image = String::new();
    if let Some(svg) = plot::svg(results) {
        crate::write(&root.join("docs").join(PLOT), &svg)?;
        image = format!("![Latency and CPU against request rate](../{PLOT})\n");
    }
    replace(&page, "plot", &image)?;
    for (language, file) in READMES.into_iter().enumerate() {
        replace(&root.join(file), "summary", &summary(results, language))?;
    }
    Ok(())
}

fn warning(results: &Results) -> &'static str {
    match results.setup.quick {
        true => "**Smoke test: these figures do not indicate performance.**\n\n",
        false => "",
    }
}

fn setup(results: &Results) -> String {
    let setup = &results.setup;
    let programs: Vec<_> = setup
        .programs
        .iter()
        .map(|(name, id)| format!("{name} `{id}`"))
        .collect();
    format!(
        "{}- Machine: {}\n- Programs, by SHA-256, unless a table names another build: {}\n- Rounds: {}\n",
        warning(results),
        setup.machine,
        programs.join(", "),
        setup.pairs
    )
}

fn summary(results: &Results, language: usize) -> String {
    let lines = HEADLINES
        .iter()
        .filter_map(|([section, workload, metric], labels)| {
            let row = results.row(section, workload, metric)?;
            let [theirs, ours] =
                [row.baseline()?.1, row.spread(QUORATE)?].map(|s| number(s.median));
            Some(format!("| {} | {theirs} | {ours} |\n", labels[language]))
        });
    let (warning, heading, machine) =
        (warning(results), HEADINGS[language], &results.setup.machine);
    let head = format!("{warning}| {heading} | etcd | Quorate |\n|---|--:|--:|");
    match lines.collect::<String>().as_str() {
        "" => MISSING[language].into(),
        lines => format!("{head}\n{lines}\n{machine}.\n"),
    }
}

fn replace(path: &Path, name: &str, content: &str) -> Result<()> {
    let (text, begin) = (crate::read(path)?, format!("<!-- bench:{name} -->"));
    let missing = || format!("{} needs {begin}, followed by {END}", path.display());
    let (before, rest) = text.split_once(&begin).with_context(missing)?;
    let block = rest
        .split_once(END)
        .filter(|(old, _)| !old.contains("<!-- bench:"));
    let (_, after) = block.with_context(missing)?;
    crate::write(path, &format!("{before}{begin}\n\n{content}\n{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::Row;
    use crate::suite::sweep;

    #[test]
    fn the_real_pages_take_results_and_keep_no_stale_figures() {
        let (dir, files) = (
            tempfile::tempdir().unwrap(),
            [READMES[0], READMES[1], "docs/reference/performance.md"],
        );
        let (root, repository) = (
            dir.path(),
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.."),
        );
        for folder in ["docs/img", "docs/reference"] {
            std::fs::create_dir_all(root.join(folder)).unwrap();
        }
        for file in files {
            std::fs::copy(repository.join(file), root.join(file)).unwrap();
        }
        let pages = |results: &Results| {
            write(results, root).unwrap();
            files.map(|file| crate::read(&root.join(file)).unwrap())
        };
        let mut results = Results::default();
        let empty = pages(&results);
        for &rate in sweep::default_rates(3) {
            for metric in [Cpu, P50, P99] {
                let mut row = Row {
                    workload: sweep::title(3, rate),
                    metric: metric.label().into(),
                    ..Row::default()
                };
                row.add("etcd", 4321.0).add(QUORATE, 1234.0);
                results
                    .sections
                    .entry("sweep".into())
                    .or_default()
                    .rows
                    .push(row);
            }
        }
        let [english, chinese, page] = pages(&results);
        assert!(english.contains("4,321 | 1,234") && chinese.contains("4,321 | 1,234"));
        assert!(page.contains("1,234 (0.29x)"));
        let svg = crate::read(&root.join("docs").join(PLOT)).unwrap();
        assert_eq!(
            (svg.matches("<polyline").count(), svg.contains("NaN")),
            (6, false)
        );
        assert_eq!(pages(&Results::default()), empty);
    }
}
