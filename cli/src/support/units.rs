//! Parses and formats sizes in bytes, and limits that can be `forever`.

/// A retention limit. `None` means `forever`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit<T>(pub Option<T>);

pub(super) const FOREVER: &str = "forever";

/// Parses a retention size or `forever`. The unit is required.
pub fn parse_size_limit(text: &str) -> Result<Limit<u64>, String> {
    if text == FOREVER {
        return Ok(Limit(None));
    }
    if text.ends_with(|c: char| c.is_ascii_digit()) {
        return Err(format!("`{text}` has no unit; write 500MiB, 10GiB or {FOREVER}"));
    }
    parse_size(text).map(|bytes| Limit(Some(bytes as u64)))
}

/// `200`, `64k`, `1.5GiB`, `10GB`: bytes. KB, MB, GB and TB are powers of 1000; the other units are powers of 1024.
pub fn parse_size(text: &str) -> Result<usize, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let number: f64 = number.parse().map_err(|_| format!("`{text}` is not a valid size; write 200, 1KiB or 2MiB"))?;
    let factor: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "ki" | "kib" => 1 << 10,
        "m" | "mi" | "mib" => 1 << 20,
        "g" | "gi" | "gib" => 1 << 30,
        "t" | "ti" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return Err(format!("`{text}`: the unit is B, KiB, MiB, GiB, TiB, KB, MB, GB or TB")),
    };
    let bytes = (number * factor as f64).round();
    if bytes >= usize::MAX as f64 {
        return Err(format!("`{text}` is out of range"));
    }
    Ok(bytes as usize)
}

/// Formats bytes as KiB, MiB or GiB.
pub fn format_size(count: u64) -> String {
    match count {
        0..=0xF_FFFF => format!("{} KiB", count.div_ceil(1 << 10)),
        0x10_0000..=0x3FFF_FFFF => format!("{} MiB", count >> 20),
        _ => format!("{:.1} GiB", count as f64 / f64::from(1 << 30)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_and_decimal_units() {
        assert_eq!(["10GB", "10GiB", "1.5 KiB"].map(parse_size), [Ok(10_000_000_000), Ok(10 << 30), Ok(1536)]);
        assert_eq!(parse_size("200"), Ok(200));
        assert_eq!(parse_size("1KiB"), Ok(1024));
        assert!(parse_size("1kb2").is_err());
    }
}
