//! `proto/` against `tests/golden`.

use crate::golden;

#[test]
fn contract_a1_golden_protocols_only_grow() {
    let present = include_str!(concat!(env!("OUT_DIR"), "/protocols.txt"));
    let before = golden::read("protocols.txt", present.as_bytes());
    let before = String::from_utf8_lossy(&before);
    let is_gone = |line: &&str| !present.lines().any(|it| it == *line);
    let gone: Vec<&str> = before.lines().filter(is_gone).collect();
    assert!(gone.is_empty(), "other versions rely on {gone:#?}");
}
