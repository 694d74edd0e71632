//! Reads a dump of callgrind that has addresses, no line numbers, and no compression.

use std::collections::HashMap;

/// The entry points of the allocators of Quorate and Redis.
const ALLOCATORS: [&str; 7] = [
    "malloc",
    "calloc",
    "realloc",
    "posix_memalign",
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "mi_realloc_aligned",
];

/// An executed instruction, or the calls that it makes.
pub(super) struct Site {
    pub(super) function: usize,
    /// `None` in a shared library.
    pub(super) address: Option<u64>,
    pub(super) callee: Option<usize>,
    /// For calls, these are the instructions until their return.
    pub(super) instructions: f64,
    pub(super) allocations: f64,
}

pub(super) struct Profile {
    pub(super) functions: usize,
    pub(super) sites: Vec<Site>,
}

impl Profile {
    pub(super) fn parse(text: &str, program: &str) -> Self {
        let (mut numbers, mut sites) = (HashMap::new(), Vec::new());
        let mut number_of = |name| {
            let next = numbers.len();
            (*numbers.entry(name).or_insert(next), ALLOCATORS.contains(&name))
        };
        let count = |word: &str| word.parse::<f64>().expect("callgrind writes numbers");
        let (mut is_own, mut function, mut callee, mut calls) = (false, (0, false), (0, false), None);
        for line in text.lines() {
            if let Some((address, cost)) = line.strip_prefix("0x").and_then(|rest| rest.split_once(' ')) {
                sites.push(Site {
                    function: function.0,
                    address: u64::from_str_radix(address, 16).ok().filter(|_| is_own),
                    callee: calls.map(|_| callee.0),
                    instructions: count(cost.trim()),
                    allocations: calls.take().filter(|_| callee.1 && !function.1).unwrap_or(0.0),
                });
            }
            match line.split_once('=') {
                Some(("ob", path)) => is_own = path == program,
                Some(("fn", name)) => function = number_of(name),
                Some(("cfn", name)) => callee = number_of(name),
                Some(("calls", rest)) => calls = rest.split(' ').next().map(count),
                _ => {}
            }
        }
        let sum: f64 = sites.iter().filter(|site| site.callee.is_none()).map(|site| site.instructions).sum();
        let total = text.lines().rev().find_map(|line| line.strip_prefix("totals: ")).map(count);
        assert_eq!(Some(sum), total, "the dump is incomplete, or has another format");
        Self { functions: numbers.len(), sites }
    }
}
