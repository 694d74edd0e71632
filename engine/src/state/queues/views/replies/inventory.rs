//! Lists the contents of all topics for an `Inventory`, without those that are marked as deleted.

use alloc::rc::Rc;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::OnExpiry;
use quorate_protocol::wire::Wire;

use crate::state::inventory::{GroupName, Item, Lifetime, Listed, ListedEvent, ListedMessage, content_hash};
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::steps::job_key;
use crate::state::queues::types::{DeliveryKey, GroupNumber, HistoryNumber, NEVER, Settings, Tenant};
use crate::state::queues::views::View;

impl View<'_> {
    pub(crate) fn list_topics(&self, items: &mut Vec<Listed>) {
        for (name, topic) in self.topics.starting_at(Bytes::new()) {
            if topic.settings != Settings::default() {
                let keeps_expired = *topic.settings.on_expiry == Some(OnExpiry::Dead);
                let (dead_ttl_ms, encoded) =
                    (self.topics.dead_ttl_ms(topic.number), topic.settings.to_wire());
                items.push(
                    Item::Settings { topic: name.clone(), keeps_expired, dead_ttl_ms, encoded }.lasting(),
                );
            }
            let tenants = self.tenants.starting_at((topic.tenant_scope(), Tenant::new(b"")));
            items.extend(tenants.filter(|(_, row)| row.is_configured()).map(|(tenant, row)| {
                let encoded = (row.own, row.rules.is_paused).to_wire();
                Item::Tenant { topic: name.clone(), name: tenant.to_bytes(), encoded }.lasting()
            }));
            if let Some(history) = self.history.of_topic(topic.number) {
                self.list_history(name, history, items);
            }
            for group in self.topics.groups_of(topic.number) {
                self.list_group(name, *group, items);
            }
        }
        for (key, row) in self.publisher_ids.iter() {
            if row.holder.message > self.topics.get(key.topic()).forgotten {
                let topic = self.topics.name(key.topic()).clone();
                let deadline = (row.until < NEVER).then_some(row.until);
                items.push(
                    Item::PublisherId { topic, id: key.hash(), message: row.holder.message }.until(deadline),
                );
            }
        }
    }

    fn list_history(&self, topic: &Bytes, history: HistoryNumber, items: &mut Vec<Listed>) {
        let limits = self.history.row(history).limits;
        items.push(
            Item::History { topic: topic.clone(), events: limits.events, age_ms: limits.age_ms }.lasting(),
        );
        for id in self.history.events(history).ids() {
            let Some(event) = self.read_event(id) else { continue };
            let message = event.job.and_then(|job| job.message);
            let listed = ListedEvent {
                id,
                place: Rc::new(GroupName { topic: topic.clone(), group: event.group }),
                first_id: event.first_id,
                outcome: event.outcome,
                content: message.map(|(headers, body)| content_hash(&body, Some(&headers))),
            };
            items.push(Item::Event(listed).until(event.time + limits.age_ms));
        }
    }

    fn list_group(&self, topic: &Bytes, group: GroupNumber, items: &mut Vec<Listed>) {
        let row = self.topics.group(group);
        let place = Rc::new(GroupName { topic: topic.clone(), group: row.name.clone() });
        items.push(Item::Group(place.clone()).lasting());
        if let Some(rules) = self.throttles.rules(group) {
            items.push(Item::Throttle { place: place.clone(), encoded: rules.to_wire() }.lasting());
        }
        for (id, delivery) in self.deliveries.rows_from(group, 0) {
            items.extend(self.listed_message(&place, DeliveryKey { group, id }, Some(delivery)));
            if let Some(reason) = self.deliveries.reason(DeliveryKey { group, id }) {
                items.push(Item::Reason { id, place: place.clone(), text: reason.text.clone() }.lasting());
            }
        }
        let new = self.messages.backlog(row.topic).main().range(self.topics.cursor(group) + 1..);
        items.extend(new.filter_map(|id| self.listed_message(&place, DeliveryKey { group, id: *id }, None)));
    }

    fn listed_message(
        &self,
        place: &Rc<GroupName>,
        key: DeliveryKey,
        delivery: Option<&Delivery>,
    ) -> Option<Listed> {
        let id = key.id;
        let (message, lease) = (self.messages.get(id)?, delivery.and_then(Delivery::lease));
        let listed = ListedMessage {
            id,
            place: place.clone(),
            content: content_hash(&message.body, message.details().map(|details| &details.headers)),
            first_id: message.first_id(),
            origin: message
                .origin()
                .map(|of| Rc::new(GroupName { topic: of.topic.clone(), group: of.group.clone() })),
            unique: message.unique().cloned(),
            parent: self.steps.job(job_key(key)).and_then(|job| Some(job.parent.as_ref()?.first_id)),
        };
        let (holder, leased_until) = lease.map(|lease| (lease.conn, lease.until)).unzip();
        Some((Item::Message(listed), Lifetime { deadline: self.ttl_end(key), holder, leased_until }))
    }
}
