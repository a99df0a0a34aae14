//! Each store of the cluster: who serves it, its state, rate and memory. Those with trouble come first.

use std::collections::BTreeMap;

use maud::{Html, html};
use pitr_notation::size::bytes;
use pitr_tasks::status::sidecar_status::{SidecarStatus, TaskStatus};
use pitr_tikv::cluster::members::StoreStatus;
use pitr_tikv::cluster::task_state::{StateOnStore, TaskState};

use super::verdict::Urgency;

/// Draws a card for each store. `pages`: what its sidecar says, where it answered.
pub(super) fn cards(status: &SidecarStatus, pages: &BTreeMap<u64, SidecarStatus>) -> Html {
    let tasks: Vec<_> = status.tasks.values().collect();
    let mut cards: Vec<_> = status
        .stores
        .iter()
        .map(|store| card(store, &tasks))
        .collect();
    let is_pd_away = !status.waiting_for.is_empty();
    if is_pd_away {
        for card in &mut cards {
            card.urgency = card.urgency.max(Urgency::Look);
            card.state = format!("last known state (PD is unavailable): {}", card.state);
        }
    }
    cards.sort_by_key(|card| (std::cmp::Reverse(card.urgency), card.store.store_id));
    html! {
        h2 { "Stores" }
        div.stores { @for card in &cards { (draw(card, pages.get(&card.store.store_id))) } }
    }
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

fn draw(card: &Card<'_>, page: Option<&SidecarStatus>) -> Html {
    html! {
        div class={ "store " (card.urgency.class()) } {
            b { "Store " (card.store.store_id) } " " small { (card.store.store_address) }
            br;
            (card.state)
            @if let Some(page) = page { br; (draw_load(page)) }
        }
    }
}

fn draw_load(page: &SidecarStatus) -> Html {
    let tasks = || page.tasks.values();
    let rate: f64 = tasks().map(|task| task.events_per_second).sum();
    let used = tasks().map(|task| task.memory_used_bytes).max();
    let budget = tasks().map(|task| task.memory_budget_bytes).max();
    let memory = used.zip(budget.filter(|budget| *budget > 0));
    html! {
        small {
            (format!("{rate:.0} changes/s"))
            @if let Some((used, budget)) = memory { ", memory " (bytes(used)) " of " (bytes(budget)) }
        }
        @if let Some((used, budget)) = memory {
            meter max="1" high="0.9" value=(format!("{:.2}", used as f64 / budget as f64)) {}
        }
    }
}
