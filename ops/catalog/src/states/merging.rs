//! Merges the entries that an archive and its copy have for one state. No I/O.

use pitr_archive::states::{Name, State};
use pitr_format::Ts;

use crate::states::index::Index;

/// Adds the periods, the doubt, and the names that are valid at `now`, of another entry for one of the states. Nothing is removed: a
/// state of another time that has one of the names keeps it as `NAME.<tso>`.
pub fn merge(index: &mut Index, other: &State, now: Ts) {
    let Some(own) = index.state_mut(&other.folder) else {
        return;
    };
    for period in &other.periods {
        let name = period.name();
        if own.periods.iter().all(|known| known.name() != name) {
            own.periods.push(period.clone());
        }
    }
    own.inherit(other.inherited.clone());

    let is_valid = |name: &&Name| name.expires.is_none_or(|expires| now.get() < expires);
    let names: Vec<_> = other.names.iter().filter(is_valid).collect();
    for name in &names {
        match own.names.iter().position(|known| known.name == name.name) {
            Some(position) => {
                let known = &mut own.names[position];
                known.expires = known.expires.zip(name.expires).map(|(a, b)| a.max(b));
            }
            None => own.names.push(Name::clone(name)),
        }
    }
    for state in index.states.iter_mut().filter(|state| state.at != other.at) {
        for known in &mut state.names {
            if names.iter().any(|name| name.name == known.name) {
                known.name = qualified(&known.name, state.at);
            }
        }
    }
}

/// Changes each name of `state` that means another time in `index` to `NAME.<tso>`, so that a [`merge`] changes the meaning of none.
pub fn rename_conflicts(state: &mut State, index: &Index) {
    let at = state.at;
    for own in &mut state.names {
        let others = index.states.iter().filter(|other| other.at != at);
        let mut taken = others.flat_map(|other| &other.names);
        if taken.any(|name| name.name == own.name) {
            own.name = qualified(&own.name, at);
        }
    }
}

fn qualified(name: &str, at: Ts) -> String {
    format!("{name}.{at}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(at: u64, names: &[&str]) -> State {
        State {
            at: Ts::new(at),
            folder: at.to_string(),
            names: names
                .iter()
                .map(|name| Name {
                    name: (*name).to_owned(),
                    expires: None,
                })
                .collect(),
            ..State::default()
        }
    }

    #[test]
    fn a_state_that_comes_back_takes_no_name_from_another_time() {
        let index = Index {
            states: vec![state(1, &["same"]), state(2, &["audit"])],
            ..Index::default()
        };
        let mut lost = state(1, &["audit", "other", "same"]);
        rename_conflicts(&mut lost, &index);
        assert_eq!(lost, state(1, &["audit.1", "other", "same"]));
    }

    #[test]
    fn a_name_that_has_moved_still_retains_its_former_state() {
        let mut index = Index {
            states: vec![state(1, &["audit"]), state(2, &[])],
            ..Index::default()
        };
        for _ in 0..2 {
            merge(&mut index, &state(2, &["audit"]), Ts::ZERO);
            assert_eq!(index.states, [state(1, &["audit.1"]), state(2, &["audit"])]);
        }
    }
}
