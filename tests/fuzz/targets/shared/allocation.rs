//! Fails an input that allocates more than a fixed multiple of its size (contract G3).
//!
//! Amplification needs long repetitions, which mutation rarely builds. So `{N*TEXT}` in an input stands for N times TEXT,
//! and the size is that of the expanded input.

const MAX_EXPANDED: usize = 64 * 1024;
/// What any input may allocate.
const BASE: u64 = 128 * 1024;

pub fn expand(mut input: &str) -> String {
    let mut out = String::new();
    while let Some((before, rest)) = input.split_once('{') {
        out += before;
        let repetition = rest.split_once('}').and_then(|(inside, after)| {
            let (count, text) = inside.split_once('*')?;
            Some((count.parse::<usize>().ok()?, text, after))
        });
        input = match repetition {
            Some((count, text, after)) => {
                let room = MAX_EXPANDED.saturating_sub(out.len()) / text.len().max(1);
                out += &text.repeat(count.min(room));
                after
            }
            None => {
                out.push('{');
                rest
            }
        };
    }
    out + input
}

/// Runs `work`, which may have `multiple` times `size` bytes allocated at once.
pub fn bounded(size: usize, multiple: u64, work: impl FnOnce()) {
    let peak = allocation_counter::measure(work).bytes_max;
    assert!(
        peak <= BASE + multiple * size as u64,
        "{size} bytes of input allocated {peak}"
    );
}
