//! Sizes in the binary units of the console and the default quota.

pub(crate) fn size(bytes: u64) -> String {
    let power = (bytes.max(1).ilog2() / 10).min(4);
    let value = bytes as f64 / 1024_u64.pow(power) as f64;
    let number = format!("{value:.*}", usize::from(value < 10.0));
    let unit = ["B", "KiB", "MiB", "GiB", "TiB"][power as usize];
    format!("{} {unit}", number.trim_end_matches(".0"))
}
