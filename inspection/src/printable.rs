//! Which characters of a user's text may be shown as they are.

/// Returns true if a character neither controls a terminal nor reorders its neighbours.
#[must_use]
pub fn is_printable(character: char) -> bool {
    // `escape_debug` also escapes combining marks, without which Hindi or Thai is unreadable.
    let is_in_words = unicode_ident::is_xid_continue(character);
    let is_joiner = matches!(character, '\u{200c}' | '\u{200d}');
    matches!(character, ' '..='~') || character.escape_debug().len() == 1 || (is_in_words && !is_joiner)
}
