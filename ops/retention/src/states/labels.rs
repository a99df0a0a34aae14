//! Assigns periods and names to states.

use pitr_archive::Archive;
use pitr_catalog::holds;
use pitr_catalog::states::{Index, Name, Period, State, names};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;

/// A state that should exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewState {
    /// Its point in time.
    pub at: Ts,
    /// The periods that it represents.
    pub periods: Vec<Period>,
    /// The name that a user gives it.
    pub name: Option<Name>,
}

impl NewState {
    /// Fails if its name is invalid, or already means something else.
    pub async fn check_name(&self, archive: &Archive, index: &Index) -> Result<(), Failure> {
        let Some(Name { name, .. }) = &self.name else {
            return Ok(());
        };
        names::check_new(name)?;
        let pins = holds::list(archive).await?;
        if pins.iter().any(|pin| pin.name == *name) {
            let what = format!("{name} is already the name of a pin");
            return Err(Failure::new(Code::ObjectExists, what)
                .effect("nothing was changed")
                .action(format!(
                    "choose another name. With `--at {name}`, the state gets the time of the pin, which you can then release"
                )));
        }
        self.refuse_other_time(index)
    }

    fn refuse_other_time(&self, index: &Index) -> Result<(), Failure> {
        let Some(Name { name, .. }) = &self.name else {
            return Ok(());
        };
        let conflicts = |state: &&State| state.at != self.at && has_name(state, name);
        let Some(other) = index.states.iter().find(conflicts) else {
            return Ok(());
        };

        let time = time::line(other.at);
        let what = format!("{name} is already the name of the long-term state of {time}");
        Err(Failure::new(Code::ObjectExists, what)
            .effect("nothing was changed")
            .action(advice![
                format!("to change when it expires, add `--at {name}`. Otherwise choose another name, or first run "),
                command!["release", "{name}", Archive]
            ]))
    }

    /// Gives its periods and its name to the state in `folder`, which takes the name over from a damaged one of the same time.
    pub(super) fn label(&self, index: &mut Index, folder: &str) -> Result<(), Failure> {
        self.refuse_other_time(index)?;
        let Some(position) = index.states.iter().position(|it| it.folder == folder) else {
            return Ok(());
        };

        if let Some(name) = &self.name {
            for state in &mut index.states {
                state.names.retain(|known| known.name != name.name);
            }
            let names = &mut index.states[position].names;
            names.push(name.clone());
            names.sort_by(|a, b| a.name.cmp(&b.name));
        }

        let periods = &mut index.states[position].periods;
        for period in &self.periods {
            // One label has other bounds after a change of the time zone.
            match periods.iter_mut().find(|it| it.name() == period.name()) {
                Some(known) => known.clone_from(period),
                None => periods.push(period.clone()),
            }
        }
        Ok(())
    }
}

pub(super) fn has_name(state: &State, name: &str) -> bool {
    state.names.iter().any(|known| known.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(at: u64, expires: Option<u64>) -> NewState {
        NewState {
            at: Ts::new(at),
            periods: Vec::new(),
            name: Some(Name {
                name: "audit".to_owned(),
                expires,
            }),
        }
    }

    #[test]
    fn a_name_belongs_to_one_state_and_never_moves_to_another_time() {
        let state = |at: u64, folder: &str| State {
            at: Ts::new(at),
            folder: folder.to_owned(),
            ..State::default()
        };
        let mut index = Index {
            states: vec![state(1, "damaged"), state(1, "new"), state(2, "later")],
            ..Index::default()
        };
        named(1, None).label(&mut index, "damaged").unwrap();
        let refusal = named(2, None).label(&mut index, "later").unwrap_err();
        assert_eq!(refusal.code, Code::ObjectExists);

        named(1, Some(9)).label(&mut index, "new").unwrap();
        assert!(index.states[0].names.is_empty());
        assert_eq!(
            index.states[1].names,
            Vec::from_iter(named(1, Some(9)).name)
        );

        let labelled = index.clone();
        named(1, Some(9)).label(&mut index, "new").unwrap();
        assert_eq!(index, labelled);
    }
}
