//! A task as PD and the stores tell of it, for tests.

use pitr_recovery_window::ArchiveState;

use super::*;

/// The error that a real TiKV has stored in PD after this outage of its storage.
pub fn recorded_error(outage: &str) -> StoreError {
    let recorded = include_str!("../../../../../tests/golden/tikv-flush-errors.json");
    let recorded: serde_json::Value = serde_json::from_str(recorded).unwrap();
    let text = |member: &str| recorded[outage][member].as_str().unwrap().to_owned();
    StoreError {
        store_id: 1,
        last_error: LastError {
            happen_at: 1,
            error_code: text("error_code"),
            error_message: text("error_message"),
        },
    }
}

/// One task that runs, with this lag and maybe an error of store 1.
pub fn report(lag_seconds: f64, code: Option<&str>) -> Vec<TaskReport> {
    let last_error = |code: &str| StoreError {
        store_id: 1,
        last_error: LastError {
            happen_at: 1,
            error_code: code.to_owned(),
            error_message: "GC passed".to_owned(),
        },
    };
    let task = TaskReport {
        name: "t".to_owned(),
        is_only: true,
        start_ts: 1,
        end_ts: 999_999_999_999_999_999,
        status: "NORMAL",
        table_filter: Vec::new(),
        ranges: Vec::new(),
        shown_ranges: String::new(),
        has_keys: Some(true),
        note_of_no_keys: None,
        raw_keys: None,
        condition: TaskCondition {
            archive: ArchiveState {
                recoverable: Some(RecoverableReport {
                    from: time::show(Ts::new(1)),
                    to: time::show(Ts::new(7)),
                    needs_full_copy: false,
                }),
                ..ArchiveState::default()
            },
            ..TaskCondition::default()
        },
        older_serve: None,
        pending_migration: None,
        restorable: Vec::new(),
        needs_full_copy: None,
        truncated_to: None,
        progress: Vec::new(),
        stores: Vec::new(),
        storage: String::new(),
        checkpoint: 7,
        checkpoint_time: time::show(Ts::new(7)),
        central_global: None,
        lag_seconds,
        last_errors: code.map(last_error).into_iter().collect(),
        extra_pause_information: None,
        lost_history: false,
        hazards: Vec::new(),
    };
    vec![task]
}
