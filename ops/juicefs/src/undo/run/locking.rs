//! Lists the undos of a path, and takes exclusive use of an existing or a new one.

use std::sync::Arc;

use pitr_failure::{Code, Failure};

use super::Run;
use crate::undo::UNDO_FOLDER;
use crate::undo::journal::{self, Target, Undo};
use crate::undo::mounted::{Handle, Mounted};

impl Run<'_> {
    pub(super) async fn list(&self) -> Result<Vec<Undo>, Failure> {
        let path = self.path.clone();
        self.blocking(move |mount| Undo::list(mount, &path)).await
    }

    /// Also fails if another run has changed the records since they were read.
    async fn lock(&mut self, home: Arc<Handle>) -> Result<(), Failure> {
        let place = self.local(&home);
        self.lock = self
            .blocking(move |_| journal::lock(&home))
            .await?
            .map(Arc::new);
        let records = |undos: &[Undo]| -> Vec<_> {
            let records = undos.iter().map(|undo| (undo.number, undo.rounds.clone()));
            records.collect()
        };
        if self.lock.is_none() || records(&self.list().await?) != records(&self.undos) {
            return Err(Failure::of_path(
                Code::UndoRunning,
                &place,
                "another undo is running",
            ));
        }
        Ok(())
    }

    pub(super) async fn attach(&mut self, undo: &Undo) -> Result<(), Failure> {
        if self.request.applies {
            self.lock(undo.home.clone()).await?;
        }
        let dir = undo.dir.clone();
        self.blocking(move |mount| mount.attach(&dir)).await
    }

    pub(super) async fn create(&mut self, target: &Target) -> Result<Undo, Failure> {
        let path = self.path.clone();
        let Some(home) = self
            .blocking(move |mount| journal::create_home(mount, &path))
            .await?
        else {
            let what = format!(
                "this user cannot create {UNDO_FOLDER} in {} or above it",
                self.path
            );
            return Err(Failure::of_path(Code::CannotWriteFile, &self.dir, what)
                .effect("nothing was changed")
                .action("specify a folder that you can write, or run the command as its owner or as root"));
        };
        self.lock(home.clone()).await?;
        let (number, target) = (
            self.undos.last().map_or(0, |it| it.number) + 1,
            target.clone(),
        );
        let create = move |mount: &Mounted| {
            let undo = Undo::create(mount, home, number, target)?;
            undo.map(|undo| mount.attach(&undo.dir).map(|()| undo))
                .transpose()
        };
        self.blocking(create).await?.ok_or_else(|| {
            let what = format!("the new folder in {UNDO_FOLDER} belongs to another user");
            Failure::of_path(Code::CannotWriteFile, &self.dir, what)
                .effect("no file was changed")
                .action("use a mount that does not map this user to another one, as `--root-squash` and `--all-squash` do")
        })
    }
}
