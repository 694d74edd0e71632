//! The operations. Each checks what only it can know; `operator.rs` checks the rest.

mod backup;
mod history;
mod jobs;
mod nodes;
mod small_node;

use super::aging::add_new_state;
use super::operator::Operator;
use super::plan::Step;

pub(super) fn perform(step: Step, operator: &mut Operator<'_>) -> Result<(), String> {
    match step {
        Step::Upgrade => nodes::upgrade(operator).and_then(|()| add_new_state(operator)),
        Step::Search => jobs::search(operator),
        Step::Restart => nodes::restart(operator),
        Step::CatchUp => nodes::catch_up(operator),
        Step::Add => nodes::add(operator),
        Step::AddSmall => small_node::add(operator),
        Step::Replace => nodes::replace(operator),
        Step::Save => backup::save(operator),
        Step::Restore => backup::restore(operator),
        Step::Drain => jobs::drain(operator),
        Step::History => history::outgrow_disk(operator),
    }
}
