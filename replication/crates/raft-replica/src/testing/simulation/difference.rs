//! Shows how two values differ.

use std::fmt::Debug;

/// How many lines are shown for each value.
const MAX_LINES: usize = 20;

/// Returns a diff of the `Debug` output of two values. The diff lists only the lines that one value
/// has and the other lacks, so the order of a `HashMap` adds no noise. If the values differ only in
/// order, both are shown in full.
pub(super) fn difference(left: &dyn Debug, right: &dyn Debug) -> String {
    let mut only_left = leaves(left);
    let mut only_right = leaves(right);
    only_left.retain(|leaf| {
        let position = only_right.iter().position(|other| other == leaf);
        position.map(|position| only_right.remove(position)).is_none()
    });
    if only_left.is_empty() && only_right.is_empty() {
        return format!("- {left:?}\n+ {right:?}");
    }
    let removed = only_left.iter().take(MAX_LINES).map(|leaf| format!("- {leaf}"));
    let added = only_right.iter().take(MAX_LINES).map(|leaf| format!("+ {leaf}"));
    removed.chain(added).collect::<Vec<_>>().join("\n")
}

/// Returns whether the `Debug` output of two values has the same lines, ignoring their order.
pub(super) fn is_alike(left: &dyn Debug, right: &dyn Debug) -> bool {
    let mut left = leaves(left);
    let mut right = leaves(right);
    left.sort_unstable();
    right.sort_unstable();
    left == right
}

/// Formats a value with `{:#?}`, and returns the innermost lines. Each is prefixed with the names
/// that enclose it, as in `Store > writes: 1`.
fn leaves(value: &dyn Debug) -> Vec<String> {
    let text = format!("{value:#?}");
    let mut path = Vec::new();
    let mut leaves = Vec::new();
    for line in text.lines() {
        let content = line.trim_start();
        path.truncate((line.len() - content.len()) / 4);
        let name =
            content.trim_start_matches([')', ']', '}']).trim_end_matches(['(', '[', '{', ',']);
        let name = name.trim_matches([' ', ':']);
        path.push(name);
        if !name.is_empty() && !content.ends_with(['(', '[', '{']) {
            let names: Vec<&str> = path.iter().copied().filter(|name| !name.is_empty()).collect();
            leaves.push(names.join(" > "));
        }
    }
    leaves
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn only_the_differing_parts_are_shown_with_their_paths() {
        let map = |last| (0..50).map(|key| (key, Some(key.min(last)))).collect::<HashMap<_, _>>();
        assert_eq!(difference(&map(49), &map(48)), "- 49: Some > 49\n+ 49: Some > 48");
    }

    #[test]
    fn another_order_shows_both_values() {
        assert_eq!(difference(&[1, 2], &[2, 1]), "- [1, 2]\n+ [2, 1]");
    }
}
