//! Tests the form with a system that repeats its input, with a line for each part between commas.

fn run(case: &str, blesses: bool) -> (String, bool) {
    let (text, failures) =
        super::run(&format!("== case\n{case}"), blesses, &|| Box::new(|input| input.replace(',', "\n")));
    (text.replacen("== case\n", "", 1), failures.is_empty())
}

#[test]
fn only_the_expected_output_passes() {
    for (right, wrong) in [
        ("> a,b\na\nb", "> a,b\na"),
        ("> a\na", "> a\na\nb"),
        ("> ab\nab", "> ab\na"),
        ("> aéc\na…c", "> a,c\na…c"),
        ("> a,b,c\n…\nc", "> a,b,c\n…\nb"),
        ("> 7\n$id\n> $id\n7", "> -ERR\n$id…"),
        ("> 7,7\n$id\n$id", "> 7,77\n$id\n$id"),
        ("> 1,2,x\n…\n$id\nx", "> $5\n$6"),
        ("> assert 1 < 2 < 10", "> assert 1 < 2 < 2"),
        ("> assert 2 != 1 != 3", "> assert 1 != 2 != 1"),
        ("for a, b in 1, 1 | x, x\n> $a\n$b", "for a in 1\n  | 2\nfor b in 1 | 2\n> $a\n$b"),
    ] {
        assert!(run(right, false).1, "{right}");
        assert!(!run(wrong, false).1, "{wrong}");
    }
}

#[test]
fn blessing_keeps_comments_and_matching_patterns() {
    let old = "# Why.\n> new,7,long\n$id\nold\nl…\n\n> # a,,b ,$id\n";
    let new = "# Why.\n> new,7,long\nnew\n$id\nl…\n\n> # a,,b ,$id\n¦# a\n¦\nb ¦\n7\n";
    assert_eq!(run(old, true), (new.to_owned(), true));
    assert!(run(new, false).1);
}

#[test]
fn blessing_hides_no_recording_assertion_or_difference_of_variants() {
    for case in ["recorded from Redis\n> a\nb\n", "> assert 2 < 1\n", "for a in 1 | 2\n> $a\n1\n"] {
        assert_eq!(run(case, true), (case.to_owned(), false));
    }
}
