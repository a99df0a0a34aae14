//! Each store of the cluster: who serves it, its state, rate and memory. Those with trouble come first.

use std::collections::BTreeMap;

use pitr_foundation::cluster::members::StoreStatus;
use pitr_foundation::cluster::task_state::{StateOnStore, TaskState};
use pitr_foundation::size::bytes;
use pitr_operations::status::sidecar_status::{SidecarStatus, TaskStatus};

use super::html::Html;
use super::verdict::Urgency;

/// Draws a card for each store. `pages`: what its sidecar says, where it answered.
pub(super) fn cards(
    out: &mut Html,
    stores: &[StoreStatus],
    tasks: &[&TaskStatus],
    pages: &BTreeMap<u64, SidecarStatus>,
    is_pd_away: bool,
) {
    let mut cards: Vec<_> = stores.iter().map(|store| card(store, tasks)).collect();
    if is_pd_away {
        for card in &mut cards {
            card.urgency = card.urgency.max(Urgency::Look);
            card.state = format!("last known state (PD is unavailable): {}", card.state);
        }
    }
    cards.sort_by_key(|card| (std::cmp::Reverse(card.urgency), card.store.store_id));
    out.markup("<h2>Stores</h2><div class=stores>");
    for card in cards {
        draw(out, &card, pages.get(&card.store.store_id));
    }
    out.markup("</div>");
}

/// A state without the reason, which the page has above.
fn short(state: &StateOnStore) -> String {
    match state {
        StateOnStore::Known(TaskState::Failing { attempts, .. }) => {
            format!("failing ({attempts} times)")
        }
        state => state.to_string(),
    }
}

struct Card<'a> {
    store: &'a StoreStatus,
    urgency: Urgency,
    state: String,
}

fn card<'a>(store: &'a StoreStatus, tasks: &[&TaskStatus]) -> Card<'a> {
    let states = tasks
        .iter()
        .map(|task| (task, store.task(&task.name).state));
    let judged = states.map(|(task, state)| {
        let urgency = match &state {
            StateOnStore::Known(TaskState::Failing { .. }) | StateOnStore::NotCoordinated => {
                Urgency::Act
            }
            StateOnStore::Known(TaskState::Running | TaskState::Finished)
            | StateOnStore::LoggedByTikv => Urgency::Good,
            _ => Urgency::Look,
        };
        let text = match tasks.len() {
            1 => short(&state),
            _ => format!("{}: {}", task.name, short(&state)),
        };
        (urgency, text)
    });
    let judged: Vec<_> = judged.collect();
    let alone = match store.sidecar {
        Some(_) => (Urgency::Good, "no task".to_owned()),
        None => (Urgency::Look, "no sidecar".to_owned()),
    };
    let urgency = judged.iter().map(|(urgency, _)| *urgency).max();
    let texts: Vec<_> = judged.into_iter().map(|(_, text)| text).collect();
    Card {
        store,
        urgency: urgency.unwrap_or(alone.0),
        state: match texts.is_empty() {
            true => alone.1,
            false => texts.join("; "),
        },
    }
}

fn draw(out: &mut Html, card: &Card<'_>, page: Option<&SidecarStatus>) {
    out.markup("<div class=\"store ").text(card.urgency.class());
    out.markup("\"><b>Store ")
        .text(&card.store.store_id.to_string());
    out.markup("</b> <small>").text(&card.store.store_address);
    out.markup("</small><br>").text(&card.state);
    if let Some(page) = page {
        let tasks = || page.tasks.values();
        let rate: f64 = tasks().map(|task| task.events_per_second).sum();
        let used = tasks().map(|task| task.memory_used_bytes).max();
        let budget = tasks().map(|task| task.memory_budget_bytes).max();
        out.markup("<br><small>")
            .text(&format!("{rate:.0} changes/s"));
        if let (Some(used), Some(budget)) = (used, budget.filter(|budget| *budget > 0)) {
            out.markup(", memory ").text(&bytes(used));
            out.markup(" of ").text(&bytes(budget));
            out.markup("</small><meter max=1 high=0.9 value=");
            out.text(&format!("{:.2}", used as f64 / budget as f64));
            out.markup("></meter>");
        } else {
            out.markup("</small>");
        }
    }
    out.markup("</div>");
}
