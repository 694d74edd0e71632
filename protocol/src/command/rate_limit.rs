//! Parses the arguments of RATELIMIT.

use super::argument_reader::{Words, failure};
use super::parsed::{Parsed, op};
use crate::limits::DELAY_MAX;
use crate::op::{Op, RateLimit, RateTerms};
use crate::reply::Code;

pub(super) fn parse(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let limit = words.number("the limit", 1, RateLimit::UNITS_MAX)?;
    let period_ms = words.millis_with_unit("the period", 1)?;
    let (mut cost, mut burst, mut seen) = (1, limit, 0);
    while let Some(option) = words.option(&["COST", "BURST"], &mut seen)? {
        *(if option == "COST" { &mut cost } else { &mut burst }) =
            words.number(option, 1, RateLimit::UNITS_MAX)?;
    }
    if cost > burst {
        let text =
            format!("a COST of {cost} is never allowed, because at most {burst} are available; raise BURST");
        return Err(failure(Code::Err, text));
    }
    if u128::from(burst) * u128::from(period_ms) > u128::from(limit) * u128::from(DELAY_MAX) {
        let days = DELAY_MAX / 86_400_000;
        let text = format!("a BURST of {burst} would take more than {days} days to refill; lower it");
        return Err(failure(Code::Err, text));
    }
    op(Op::RateLimit(RateLimit { key, terms: RateTerms { limit, period_ms, cost, burst } }))
}
