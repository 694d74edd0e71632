//! Finds the examples in the documentation, so that tests can run them.

/// Returns the first code block of a language after the line `heading` of a Markdown page.
///
/// # Panics
/// If the page has no such heading or code block.
#[must_use]
pub fn code_block(page: &str, heading: &str, language: &str) -> String {
    let start = format!("```{language}");
    let section = page.lines().skip_while(|line| *line != heading);
    let code = section.skip_while(|line| *line != start).skip(1).take_while(|line| *line != "```");
    let code: Vec<&str> = code.collect();
    assert!(!code.is_empty(), "no {start} after {heading:?}");
    code.join("\n")
}
