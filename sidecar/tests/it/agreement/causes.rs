//! Stages every cause of the verdict in a finished archive, after its snapshots were created. A new cause does not compile until it has a
//! row here.

use std::fs;
use std::path::PathBuf;

use pitr_archive::verdict::Cause;
use pitr_archive::verdict::Grade::{self, Inexact, Refused, Unproven};
use pitr_catalog::ingest_notes;
use pitr_catalog::states::store;
use pitr_format::catalog::{CopyState, UnloggedChange, UnloggedKind};
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::ingested::Ingested;
use pitr_format::object_name::{MetaName, oldest_change};
use pitr_format::{Ts, checkpoint_ts};

use super::hazards::{record, remove_chains};
use super::scene::{Scene, block_on, open};
use crate::gaps::remove;
use crate::modelled::flip_bit;
use crate::r_keys::attribute_to_older_sidecar;

/// What a cause says about the time `within`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scope {
    /// The log never had the right data, so neither has anything that was made from it.
    Data,
    /// Objects or proofs of the log were lost later, which does not affect what was made from it.
    Log,
    /// It concerns only a long-term state.
    State,
    /// It concerns only a derived snapshot.
    Derived,
    /// It needs a schema of TiDB, which `laws::with_ddl_jobs` writes.
    Tidb,
}

pub struct Case {
    pub name: &'static str,
    pub scope: Scope,
    /// That of the time `within`, for a reader that the cause concerns.
    pub grade: Grade,
    pub stage: fn(&Scene),
}

macro_rules! cases {
    ($($cause:pat => $scope:ident, $($grade:ident $stage:ident),+;)*) => {
        const _: fn(Cause) = |cause| match cause { $($cause => (),)* };
        pub const CASES: &[Case] = &[$($(Case { name: stringify!($stage), scope: Scope::$scope, grade: $grade, stage: $stage },)+)*];
    };
}

cases! {
    Cause::Unlogged(_) =>           Data,    Unproven range_delete;
    Cause::Diverged(_) =>           Data,    Inexact dated_difference, Unproven undated_difference;
    Cause::Unmonitored(_) =>        Data,    Unproven blind_detector, Unproven formerly_blind_detector;
    Cause::Unconfirmed =>           Data,    Unproven unconfirmed_log;
    Cause::Imported =>              Data,    Refused import;
    Cause::Missing =>               Log,     Refused lost_meta;
    Cause::Damaged(_) =>            Log,     Refused lost_log_file;
    Cause::Corrupt =>               Log,     Refused damaged_log_file;
    Cause::Removed =>               Log,     Refused missed_by_a_copy;
    Cause::Unsealed =>              Log,     Unproven remove_chains;
    Cause::LostMeta(_) =>           Log,     Inexact lost_meta_before_supervision;
    Cause::Uncaptured =>            Log,     Unproven older_sidecar;
    Cause::NoSnapshot =>            Log,     Refused lost_snapshot;
    Cause::OutsideLog =>            Log,     Refused earlier_checkpoint;
    Cause::NoCheckpoint =>          Log,     Refused lost_checkpoint;
    Cause::DoubtfulSnapshot(_) =>   State,   Inexact released_doubt;
    Cause::UncapturedInSnapshot =>  Derived, Unproven older_derivation;
    // The latter needs a log of BR: see `tests/test_verdicts.py`.
    Cause::Ddl(_) | Cause::ImplausibleCheckpoint => Tidb, Inexact nothing;
}

pub fn nothing(_: &Scene) {}

/// From before the loss until it was noticed.
fn interval(scene: &Scene) -> (Ts, Ts) {
    (scene.before.at, scene.within.at.next())
}

fn find(scene: &Scene, kind: FindingKind, to: Ts) {
    let finding = Finding::new(kind, (scene.before.at, to), "staged");
    record(scene, |catalog| catalog.put_finding(&finding));
}

fn range_delete(scene: &Scene) {
    let ((from, to), kind) = (interval(scene), UnloggedKind::RangeDelete);
    record(scene, |it| {
        it.put_unlogged(UnloggedChange { kind, from, to })
    });
}

pub fn dated_difference(scene: &Scene) {
    find(scene, FindingKind::Difference, scene.within.at);
}

fn undated_difference(scene: &Scene) {
    find(scene, FindingKind::Difference, interval(scene).1);
}

pub fn blind_detector(scene: &Scene) {
    find(scene, FindingKind::Unmonitored, Ts::MAX);
}

fn formerly_blind_detector(scene: &Scene) {
    find(scene, FindingKind::Unmonitored, interval(scene).1);
}

fn unconfirmed_log(scene: &Scene) {
    record(scene, |catalog| {
        catalog.evidence.differed_again = scene.before.at
    });
}

fn import(scene: &Scene) {
    let (begin, end) = interval(scene);
    let note = Ingested {
        begin,
        end: Some(end),
        ranges: vec![("a".into(), "b".into())],
        restore: "import".to_owned(),
    };
    let archive = block_on(open(&scene.archive.url()));
    block_on(ingest_notes::note_once(archive.storage(), note)).unwrap();
}

/// The first file with a record after the time `before`.
fn first_file(scene: &Scene, suffix: &str) -> PathBuf {
    let dated = scene.files("v1", suffix).into_iter().filter_map(|file| {
        let path = file.strip_prefix(scene.archive.dir()).ok()?.to_str()?;
        let of_meta = MetaName::parse(path)
            .ok()
            .filter(|it| !it.is_marked_empty());
        Some((
            of_meta.map(|name| name.min_ts).or(oldest_change(path))?,
            file,
        ))
    });
    dated
        .filter(|(at, _)| *at > scene.before.at)
        .min()
        .unwrap()
        .1
}

fn lost_meta(scene: &Scene) {
    remove(&first_file(scene, ".meta"));
}

/// Only a log file shows the loss: the log has no chains, and its first seal is later.
fn lost_meta_before_supervision(scene: &Scene) {
    lost_meta(scene);
    remove_chains(scene);
    let end = block_on(open(&scene.archive.url())).info.log_max.unwrap();
    record(scene, |catalog| {
        catalog.seals.from = end.prev();
        catalog.seals.until = end;
    });
}

fn lost_log_file(scene: &Scene) {
    remove(&first_file(scene, ".log"));
}

fn damaged_log_file(scene: &Scene) {
    flip_bit(&first_file(scene, ".log"));
    assert_eq!(scene.run(&["verify", "data"]).code, 20);
}

fn missed_by_a_copy(scene: &Scene) {
    lost_meta(scene);
    let missed = vec![(scene.before.at.get(), scene.within.at.get())];
    let copy = CopyState {
        missed,
        ..CopyState::default()
    };
    record(scene, |catalog| catalog.copy = Some(copy.clone()));
}

fn older_sidecar(scene: &Scene) {
    attribute_to_older_sidecar(&scene.archive);
}

fn lost_snapshot(scene: &Scene) {
    remove(scene.files("bases", "backupmeta").iter().min().unwrap());
}

fn earlier_checkpoint(scene: &Scene) {
    let file = &scene.files("v1/global_checkpoint", ".ts")[0];
    fs::write(file, checkpoint_ts::encode(scene.before.at)).unwrap();
}

fn lost_checkpoint(scene: &Scene) {
    remove(&scene.files("v1/global_checkpoint", ".ts")[0]);
}

/// As a truncation by version 0.3.0 leaves it.
fn released_doubt(scene: &Scene) {
    scene
        .run(&["log", "truncate", "--keep-daily", "1", "--yes"])
        .json();
    let archive = block_on(open(&scene.archive.url()));
    block_on(store::update(archive.storage(), |index| {
        index.states[0].inherited = vec![pitr_archive::verdict::Inherited::of_doubt("staged")];
        Ok(())
    }))
    .unwrap();
}

fn older_derivation(scene: &Scene) {
    let archive = block_on(open(&scene.archive.url()));
    let mut entries = archive.catalog().snapshots.iter();
    let folder = &entries.find(|it| it.at == scene.within.at).unwrap().folder;
    let mut head = archive.catalog().snapshot_head(folder).unwrap().clone();
    head.text = head.text.replace(",\"proves_r_keys\":true", "");
    record(scene, |catalog| catalog.put_snapshot_head(folder, &head));
}
