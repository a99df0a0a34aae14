//! Every error code of the binary, in one table: what happened, why, what it means for the data,
//! what to do. `tikv-pitr explain CODE` and `docs/errors.md` are made from it; a failure takes
//! from here what it does not say itself. Numbers are a promise: never reused, never renumbered.
//!
//! 10xx command line and configuration, 11xx cluster, 12xx storage, 13xx task, 14xx archive,
//! 15xx restore, 16xx running sidecar, 17xx snapshots, 18xx standby, 19xx the rest. The [`Exit`] follows each number.

use std::fmt;

use crate::Exit;

/// Stands for the cluster in a suggested command, here and in every other message.
pub(crate) const CLUSTER_PLACEHOLDER: &str = "-u PD:2379";
/// The same for the storage.
pub(crate) const ARCHIVE_PLACEHOLDER: &str = "-s URL";

/// What a reader wants to know about one code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page {
    /// What happened, in a few words.
    pub title: &'static str,
    /// Why it happens.
    pub cause: &'static str,
    /// What it means for the data.
    pub effect: &'static str,
    /// What to do.
    pub action: &'static str,
}

macro_rules! codes {
    ($($name:ident = $number:literal => $exit:ident { title: $title:literal, cause: $cause:literal,
        effect: $effect:literal, action: $action:literal })*) => {
        /// An error code; shown as `PITRnnnn`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u16)]
        pub enum Code { $(#[doc = $title] $name = $number,)* }

        /// All codes, ascending.
        pub const ALL: &[Code] = &[$(Code::$name,)*];

        impl Code {
            /// The exit code of a verb that ends with this code.
            pub fn exit(self) -> Exit {
                match self {
                    $(Code::$name => Exit::$exit,)*
                }
            }

            /// Its page.
            pub fn page(self) -> Page {
                match self {
                    $(Code::$name => Page {
                        title: $title, cause: $cause, effect: $effect, action: $action,
                    },)*
                }
            }
        }
    };
}

codes! {
    BadArguments = 1001 => Usage {
        title: "Invalid command line",
        cause: "A command or flag does not exist, a value has the wrong format, or a required flag is missing.",
        effect: "Nothing was done.",
        action: "Run the command with `--help` to see its flags and examples. `tikv-pitr --help` lists all commands."
    }
    BadTime = 1002 => Usage {
        title: "Invalid point in time",
        cause: "The time is not in an accepted format, is ambiguous, or is later than the cluster's clock; or it is a local time, and the time zone of this machine is unknown.",
        effect: "Nothing was done.",
        action: "Use a time that the message suggests, a TSO, or a time such as `20:48`, `2026-11-22 20:48`, `2026-11-22 20:48:00+0800`, `-10m` or `latest`."
    }
    BadRange = 1003 => Usage {
        title: "Invalid key ranges",
        cause: "A range is not in the format START_HEX:END_HEX, is empty, or overlaps another range.",
        effect: "Nothing was done.",
        action: "Specify hexadecimal ranges that do not overlap, or use `--prefix`."
    }
    BadConfig = 1004 => Config {
        title: "Invalid configuration",
        cause: "The configuration file cannot be read or is not valid TOML, or a setting is unknown, missing or out of range.",
        effect: "Nothing was started.",
        action: "Correct the setting in the file or on the command line. `tikv-pitr config check --config FILE` reports the location of an error in a file, and `tikv-pitr serve --help` lists the settings."
    }
    BadAddress = 1005 => Usage {
        title: "Invalid address",
        cause: "The address is not `host:port`, with or without `http://`; or it starts with `https://` and no certificates are configured.",
        effect: "Nothing was done.",
        action: "Specify addresses as `host:port`. Separate several PD client URLs with commas."
    }
    BadStorageUrl = 1006 => Usage {
        title: "Invalid storage URL",
        cause: "The URL has an unknown scheme, lacks a required part, has a parameter that the storage does not support, or points to a file instead of a directory.",
        effect: "Nothing was read or written.",
        action: "Specify a URL such as `local:///backup/log` or `s3://BUCKET/PREFIX`. Cloud storage URLs accept the same parameters as in BR."
    }
    UnknownCode = 1007 => NotFound {
        title: "Unknown error code",
        cause: "This version does not have the error code that was passed to `explain`.",
        effect: "None.",
        action: "Run `tikv-pitr explain` to list all codes."
    }
    Interrupted = 1008 => Interrupted {
        title: "Interrupted",
        cause: "The process received a termination signal before it finished.",
        effect: "Data that was already written remains; the operation is incomplete.",
        action: "Run the command again."
    }
    CannotWriteFile = 1009 => Usage {
        title: "Cannot write a local file",
        cause: "The directory does not exist or is not writable, or the disk is full.",
        effect: "The cluster and the archive are not affected.",
        action: "Choose another directory, or fix its permissions or free up space."
    }
    BadCertificates = 1010 => Config {
        title: "Invalid certificates",
        cause: "A file cannot be read, is not in PEM format, or contains no certificate; or the key is encrypted or belongs to another certificate.",
        effect: "Nothing was done, and nothing was sent unencrypted.",
        action: "Specify the CA, the certificate and its key together, all in PEM format. The key must be unencrypted and readable by this user."
    }
    BadKeyFile = 1011 => Usage {
        title: "Wrong or unusable encryption key",
        cause: "The key is not one of those of the archive; or its file cannot be read, is not in hex or has the wrong length; or the KMS refuses the request.",
        effect: "Nothing was decrypted, and nothing was written without encryption.",
        action: "Specify the key that the archive was written with: `--master-key URL`, or `--log.crypter.method` with `--log.crypter.key-file`. `tikv-pitr key list -s URL` names the keys of an archive. For a standalone snapshot, use `--crypter.method` with `--crypter.key-file`."
    }
    OutputLost = 1012 => Partial {
        title: "Cannot write the output",
        cause: "Standard output is redirected to a file that no longer exists, or whose disk or quota is full.",
        effect: "The command completed, but its output is incomplete.",
        action: "Free up space, or redirect the output elsewhere. A read-only command can simply be run again; `tikv-pitr status -u PD:2379` shows the result of other commands."
    }
    ClusterUnreachable = 1101 => TryAgain {
        title: "The cluster is unreachable",
        cause: "PD, its etcd or a store does not respond, or currently has no leader.",
        effect: "A running `serve` retains its checkpoint and resumes from it later. Other commands did not complete.",
        action: "Check the address and the network. If the cluster uses TLS, also check the certificates (`--ca`, `--cert` and `--key`, or `[security]`). Try again when the cluster is available."
    }
    WrongCluster = 1102 => Conflict {
        title: "PD belongs to another cluster",
        cause: "The PD at this address reports a different cluster ID than before.",
        effect: "Nothing is written, because the changes of two clusters could not be distinguished in one log.",
        action: "Correct the PD addresses."
    }
    ClusterRefused = 1103 => Internal {
        title: "PD rejected a request",
        cause: "PD returned an unexpected error, or does not support the request.",
        effect: "The command did not complete.",
        action: "Check that your PD version is supported. If it is, report a bug and include the message."
    }
    KeyLocked = 1104 => Conflict {
        title: "A key is locked by a transaction",
        cause: "A client holds a lock on the key, or crashed and left the lock behind, so the key cannot be read at that point in time.",
        effect: "The data is intact, but the read cannot complete yet.",
        action: "Read the key with a TiKV client, which resolves an abandoned lock, and try again."
    }
    StoreNotFound = 1105 => NotFound {
        title: "PD does not know the store",
        cause: "`store-id` or `store-address` refers to a store that is not registered in PD.",
        effect: "No changes are captured.",
        action: "Set `store-address` (`--store-address`) to the address that is registered in PD, or set `store-id`."
    }
    UnsafeTikvVersion = 1107 => Conflict {
        title: "The task is unsafe on this TiKV version",
        cause: "Some TiKV versions can abort while a sidecar captures changes. TiKV's own log backup ignores an encryption key in older versions, and can abort with a KMS key in newer ones. Older versions also ignore some credentials of a storage. The message then names the alternatives. docs/tikv-versions.md lists the versions.",
        effect: "Nothing was changed.",
        action: "Upgrade TiKV to 8.5.6 or later. Or let TiKV write the log: set `log-backup.enable = true` in TiKV, and run `serve` without `store-address` and `store-id`. To start anyway, for example with a build of TiKV's main branch, which has the fix but reports 9.0.0-beta.2, add `--allow-unsafe-version` to `log start`, or to every `serve`. A snapshot with credentials that TiKV ignores needs other credentials."
    }
    ClockBehind = 1108 => TryAgain {
        title: "PD's clock is behind the checkpoint",
        cause: "PD's clock moved backwards, for example because its data was restored. New commits would have timestamps below the checkpoint.",
        effect: "No checkpoint is published, because new changes would be mistaken for changes that are already in the archive.",
        action: "Raise PD's TSO above the checkpoint. Or stop the task and start a new log in an empty storage: `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --with-snapshot`."
    }
    SidecarSilent = 1109 => TryAgain {
        title: "The sidecar does not respond",
        cause: "No process listens on the status address, the process hangs, or another program listens there.",
        effect: "While no sidecar is running, the checkpoint does not advance and more recent changes are unprotected. Everything up to the checkpoint is safe.",
        action: "Start `serve`, or correct the address in `--sidecar`."
    }
    TikvTooOld = 1110 => Conflict {
        title: "The TiKV version is too old",
        cause: "Sidecars require TiKV 7.5.0 or later. TiKV's built-in log backup requires 6.5.0 or later.",
        effect: "Nothing was changed, and no changes are captured.",
        action: "Upgrade TiKV. With 6.5.0 or later, you can let TiKV write the log instead: set `log-backup.enable = true` in TiKV, and run `serve` without `store-address` and `store-id`."
    }
    TwoObservers = 1111 => Conflict {
        title: "TiKV already writes the log of this task",
        cause: "`log-backup.enable` is true in the store's configuration, so TiKV writes the log of every task in the cluster.",
        effect: "The sidecar captures nothing on this store, because every change would be written twice.",
        action: "Let TiKV write the log, which needs no TiKV restart: replace the sidecars with one `tikv-pitr serve -u PD:2379 -s URL` for the whole cluster, without `store-address` and `store-id`. Or set `log-backup.enable = false` in TiKV's configuration and restart TiKV."
    }
    NoOwnLogBackup = 1112 => Conflict {
        title: "TiKV's built-in log backup is disabled",
        cause: "TiKV is expected to write the log, but `log-backup.enable` is not true on a store.",
        effect: "Nothing was changed. The changes of that store would not be logged.",
        action: "Set `log-backup.enable = true` in TiKV's configuration and restart TiKV. Or disable it on all stores and run a sidecar next to each: `tikv-pitr serve -u PD:2379 -s URL --store-address HOST:20160`."
    }
    ForeignAdvancer = 1114 => Conflict {
        title: "Another checkpoint advancer could lose rows",
        cause: "TiKV would write a log that starts in the past (it continues an archive, or has `--start-ts`) while TiDB or `br log advancer` is the checkpoint advancer. The stores still report the checkpoints of the previous task, and that advancer would attribute them to the new task.",
        effect: "Nothing was changed. Rows written since the start of the log could be missing from the archive without any tool noticing.",
        action: "Stop the other advancer first. Or start a log at the current time: use a new storage and omit `--start-ts`."
    }
    OtherApi = 1115 => Conflict {
        title: "Unsupported TiKV key format",
        cause: "`storage.api-version` is 2, or `storage.enable-ttl` is true, in TiKV's configuration.",
        effect: "Nothing was changed.",
        action: "Use a cluster with `storage.api-version = 1` and without `storage.enable-ttl`. Neither setting can be changed on a cluster that contains data."
    }
    NoStoresYet = 1116 => TryAgain {
        title: "PD has no stores yet",
        cause: "PD responds, but no TiKV has ever registered with it.",
        effect: "Nothing was done, because there is no data yet. `serve` waits for the first store.",
        action: "Start a TiKV with this PD. If the cluster should already have stores, correct the PD address."
    }
    PdFull = 1117 => TryAgain {
        title: "PD's etcd is out of space",
        cause: "The database of PD's embedded etcd has reached its quota (`quota-backend-bytes`). It accepts reads, but no writes.",
        effect: "Checkpoints do not advance until there is space. Changes that the sidecars have captured are retained.",
        action: "On each PD member, run `etcdctl compact` up to the current revision, then `etcdctl defrag` and `etcdctl alarm disarm`."
    }
    StoreRemoved = 1118 => NotFound {
        title: "The store was removed from the cluster",
        cause: "PD lists the store as a tombstone, or no longer lists it: it was scaled in, and its regions moved to other stores.",
        effect: "Nothing is missing from the log, because the sidecars of the other stores continue. This sidecar no longer blocks GC.",
        action: "Remove the sidecar together with its TiKV. To use it for a new TiKV on the same machine, restart it with `store-address` (`--store-address`)."
    }
    StorageUnreachable = 1201 => TryAgain {
        title: "The storage is unreachable",
        cause: "The network, the storage service or the file system failed. The failure may be temporary.",
        effect: "A running `serve` retains its checkpoint and the changes that it has captured. Other commands did not complete.",
        action: "Check the storage, and try again."
    }
    StorageDenied = 1202 => Auth {
        title: "Access to the storage is denied",
        cause: "The credentials are missing, wrong or expired, or lack a permission.",
        effect: "Nothing was written to the storage.",
        action: "Grant the process permission to read, write and list objects under the prefix. Replace credentials that have expired or were revoked; `serve` gives its new ones to a running log (docs/guides/operate.md)."
    }
    ObjectNotFound = 1203 => NotFound {
        title: "The storage or an object does not exist",
        cause: "The path is wrong, the file system is not mounted, or the object was deleted.",
        effect: "Nothing was read or written.",
        action: "Check the URL, and that the storage is mounted."
    }
    ObjectExists = 1204 => Conflict {
        title: "An object already exists",
        cause: "Another process has written an object with the same name.",
        effect: "Nothing was overwritten.",
        action: "Make sure that only one process writes to the archive."
    }
    StorageFull = 1205 => TryAgain {
        title: "The storage is full",
        cause: "The storage has no free space, or its quota is exhausted.",
        effect: "The checkpoint does not advance until there is space. Everything up to the checkpoint is safe.",
        action: "Free up space or raise the quota. A running log resumes automatically; run other commands again."
    }
    NoExclusiveWrites = 1206 => Conflict {
        title: "The storage does not support conditional writes",
        cause: "The storage ignores or rejects `If-None-Match`. Alibaba OSS and Tencent COS have a substitute, but only in a bucket that never had versioning.",
        effect: "Nothing was changed. Two tasks started in the same location would not detect each other, and their logs would be mixed.",
        action: "Use a storage that supports conditional writes. For a log, you can instead make sure that no other task ever uses this URL, and confirm that with `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --single-writer`, also if the task is running."
    }
    ObjectArchived = 1207 => Conflict {
        title: "An object is in an archive tier",
        cause: "A lifecycle rule or the storage class moved the object to Glacier, Deep Archive or Azure's Archive tier, where it cannot be read.",
        effect: "The data is intact. A command that needs the object did not complete; a running log continues.",
        action: "Retrieve the objects of the archive with `aws s3api restore-object` or `az storage blob set-tier --tier Hot`, which takes hours. Exclude `backupmeta` and the folder `tikv-pitr/` from the rule, and other objects for as long as you may need to restore them without delay."
    }
    ArchivingStorageClass = 1208 => Usage {
        title: "The storage class is an archive tier",
        cause: "`storage-class` or `access-tier` selects a tier from which objects can be read only after a retrieval that takes hours.",
        effect: "Nothing was changed. The log could not resume after a restart, and nothing could be restored without delay.",
        action: "Choose a class that can be read directly, such as `STANDARD_IA` or `GLACIER_IR`, or `Cool` or `Cold` on Azure. Use a lifecycle rule to move old log files later."
    }
    OverwriteForbidden = 1209 => Auth {
        title: "The storage does not allow overwriting or deleting objects",
        cause: "A retention policy, a hold or a missing permission forbids it, but each flush overwrites the checkpoint object of its store. On Google Cloud Storage, overwriting requires the delete permission.",
        effect: "No log can be started there. A running log still writes its log files, but its checkpoint does not advance.",
        action: "Remove the retention policy and protect the bucket with soft delete or versioning instead, or use another bucket."
    }
    StorageUnsuitable = 1210 => Conflict {
        title: "The storage lacks a behavior that a log needs",
        cause: "A probe found that reads or listings lag behind writes, or that ranges or multipart uploads do not work. A proxy that caches, or that limits the size of requests, can cause this.",
        effect: "No new log can be started there. A running log continues, but its flushes, retention or restores may fail.",
        action: "Connect to the storage without such a proxy, upgrade the server, or use another storage."
    }
    StoreLacksCredentials = 1211 => Auth {
        title: "A TiKV has no credentials for the storage",
        cause: "The task stores no credentials, and the TiKV finds none in its environment, its files or the identity of its machine.",
        effect: "Nothing is lost yet. The store writes neither snapshots nor its own log.",
        action: "Restart `serve` with `--send-credentials-to-tikv`, or give each TiKV credentials of its own."
    }
    TaskExists = 1301 => Conflict {
        title: "A task already exists",
        cause: "An existing task has the same name, covers overlapping key ranges, or writes to the same storage.",
        effect: "Nothing was changed.",
        action: "Use the existing task, which `tikv-pitr log list -u PD:2379` shows, or stop it first. A second task needs its own name, key ranges and storage."
    }
    TaskNotFound = 1302 => NotFound {
        title: "Task not found",
        cause: "The name is wrong, or the task was stopped.",
        effect: "Nothing was changed.",
        action: "Run `tikv-pitr log list -u PD:2379` to list the tasks."
    }
    BadTaskName = 1303 => Usage {
        title: "Invalid task name",
        cause: "The name is part of a key in PD, so it must not be empty or contain `/` or NUL.",
        effect: "Nothing was changed.",
        action: "Choose another name."
    }
    RegistryDamaged = 1304 => Damage {
        title: "A value in PD is damaged",
        cause: "Another program wrote to the task's keys in PD, or they are corrupted.",
        effect: "The archive is not affected.",
        action: "Stop the task and start it again with the same storage."
    }
    RegistryContended = 1305 => TryAgain {
        title: "The task is being changed concurrently",
        cause: "Another process changed the task's keys in PD during every attempt to update them.",
        effect: "Nothing was changed.",
        action: "Try again."
    }
    AlreadyPaused = 1306 => Conflict {
        title: "The task was paused concurrently",
        cause: "The coordinator paused the task after a failure while `log pause` was running. Earlier versions also report this code for a task that is already paused.",
        effect: "The task is paused, but the coordinator may resume it.",
        action: "Run `tikv-pitr log pause -u PD:2379 --task-name NAME` again, so that the task stays paused."
    }
    NotPaused = 1307 => Conflict {
        title: "The task was resumed concurrently",
        cause: "The coordinator or another user resumed the task while `log pause` was running. Earlier versions also report this code for a task that is not paused.",
        effect: "The task is running.",
        action: "Run `tikv-pitr log pause -u PD:2379 --task-name NAME` again."
    }
    ImportRunning = 1308 => Conflict {
        title: "An import or a restore is running",
        cause: "Another `restore point`, BR or TiDB Lightning is registered under `/tidb/brie/import` in PD. The data that it ingests is not logged, and two restores into one cluster would mix their data.",
        effect: "Nothing was changed.",
        action: "Wait until it finishes. The registration of a killed process expires after 3 minutes."
    }
    OtherRanges = 1309 => Conflict {
        title: "The archive covers different key ranges",
        cause: "The key ranges of an archive are fixed when its log is first started. It cannot be continued with other ranges, and contains no keys outside them.",
        effect: "Nothing was changed.",
        action: "Specify the key ranges of the archive, or use another storage."
    }
    HistoryGone = 1310 => Gap {
        title: "GC removed history that the log needs",
        cause: "The GC safepoint passed the checkpoint: `serve` was down until its service safepoints expired, or a client advances GC regardless of service safepoints.",
        effect: "The archive can be restored only up to its checkpoint. A log that continues from there has a gap.",
        action: "A running task continues after the gap automatically, and a paused task with `tikv-pitr log resume -u PD:2379 --task-name NAME --accept-gaps`. If the task is stopped or past its end time, start a new log in an empty storage, without `--start-ts`: `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --with-snapshot`. Retain the old archive for times up to its checkpoint. If a clone of this cluster wrote to the archive, shut down the clone, stop the task, and run `log start` with `--take-over`, which removes the clone's data from the log. If another tool logged this same cluster there, run `log start` with `--same-history` to continue the archive."
    }
    LagOverLimit = 1311 => Lag {
        title: "The lag exceeds the limit",
        cause: "The archive is further behind the cluster than allowed.",
        effect: "Changes committed after the checkpoint would be lost if the cluster were lost.",
        action: "Run `tikv-pitr status -u PD:2379` to see what blocks the checkpoint, and fix it."
    }
    TaskWithoutRanges = 1312 => Conflict {
        title: "The task has no key ranges",
        cause: "The task's key ranges are missing in PD. Without them, the log would appear complete although it contains nothing.",
        effect: "No changes are captured, and the checkpoint does not advance.",
        action: "Stop the task and start it again."
    }
    EncryptionUnsupported = 1313 => Conflict {
        title: "The encryption of the task is not supported",
        cause: "The task asks for SM4, or its key does not fit its method.",
        effect: "Nothing is written, because it would be unencrypted. The checkpoint does not advance.",
        action: "Start the task with `aes128-ctr`, `aes192-ctr` or `aes256-ctr`."
    }
    TaskReplaced = 1314 => TryAgain {
        title: "The task was stopped or registered again",
        cause: "The task's registration changed while the sidecar was loading it.",
        effect: "Nothing is written, and the task list is reloaded.",
        action: "No action is needed: the sidecar recovers automatically."
    }
    FlushesTooRare = 1316 => Conflict {
        title: "The flush interval is too long for the GC interval",
        cause: "The keys appear to belong to a JuiceFS volume, and JuiceFS clients can ignore GC safepoints on this PD version. `log-backup.max-flush-interval` is more than a quarter of the history that GC retains.",
        effect: "No changes are captured. A running task retains its checkpoint; a new task is not registered.",
        action: "Lower `log-backup.max-flush-interval`, or raise `gc-interval` on every JuiceFS mount. A sidecar retries automatically; if the log was not started, run the command again."
    }
    ShortRawKeys = 1317 => Conflict {
        title: "A RawKV client could crash TiKV during change capture",
        cause: "The task's regions contain RawKV data, which no log contains. In a region that a change stream or the built-in log backup covers, TiKV removes 8 bytes from the key of each write, and panics if the key is shorter.",
        effect: "Nothing was changed. With a running log, one write to a short raw key would crash the TiKV that leads its region.",
        action: "Move RawKV data to a separate cluster, or choose ranges whose regions contain none. If these keys are never written again, start the log with `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --allow-raw-keys`."
    }
    NotProtected = 1318 => Lag {
        title: "New writes are not protected",
        cause: "No log is running, a store has no sidecar, or a task is paused, failing, not flushed yet or more than 10 minutes behind. Or the archive cannot be read, or a restore of its latest state would be refused or inexact.",
        effect: "Changes committed after the last restorable point in time would be lost if the cluster were lost. As long as GC is blocked, the log catches up once the cause is fixed.",
        action: "Fix the problem in the first line of `tikv-pitr status -u PD:2379`."
    }
    RestoredSince = 1319 => Conflict {
        title: "Data was restored into the cluster after the log started",
        cause: "Data that a restore ingests is not logged, so it would be silently missing from the archive.",
        effect: "Nothing was changed.",
        action: "Start the log in an empty storage: `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --with-snapshot`."
    }
    ArchiveBehind = 1320 => TryAgain {
        title: "The archive has not reached the present",
        cause: "The log is paused or stopped, `serve` is not running, a store cannot flush, or an open transaction blocks the checkpoint.",
        effect: "The latest changes cannot be restored yet.",
        action: "Fix the problem that `tikv-pitr status -u PD:2379` shows, or raise `--wait`, and run the command again."
    }
    EncryptionNotChosen = 1330 => Conflict {
        title: "The stores encrypt their data, and the backup would not be encrypted",
        cause: "A store has a `security.encryption.data-encryption-method`, and no key or server-side encryption was specified for a new archive or snapshot.",
        effect: "Nothing was changed.",
        action: "Specify `--master-key URL`, or request server-side encryption in the storage URL. If the storage encrypts by itself, or plaintext is acceptable, add `--log.crypter.method plaintext`, or `--crypter.method plaintext` to `backup txn`."
    }
    UpgradeUnfinished = 1331 => Conflict {
        title: "An older version is still running",
        cause: "A `serve` of an older version cannot read a new or migrated archive, and would misread the doubts of long-term states in any other.",
        effect: "The log was not started, or the long-term states were not changed. A running log continues.",
        action: "Upgrade every `serve` of the cluster, and run the command again. The coordinator migrates the archive within a minute. If the task was just stopped, wait ten minutes."
    }
    NoBackupMeta = 1401 => NotFound {
        title: "The archive has no `backupmeta`",
        cause: "The storage is not mounted, the URL is wrong, the object was lost, the backup has not finished, or the task was not started by `serve`, `log start` or `br log start`.",
        effect: "Nothing is written to the storage.",
        action: "Mount the storage or correct the URL. If `backupmeta` is lost, recover it from a copy or an older version of the bucket, or use another snapshot or full backup. If `serve` or a sidecar maintains the log, it writes the log's `backupmeta` again within a minute, from the catalog. `tikv-pitr verify data -s URL` can still check the remaining objects of a log."
    }
    NoCheckpoint = 1402 => NotFound {
        title: "The archive has no checkpoint yet",
        cause: "No flush has been published since the log started, or `v1/global_checkpoint/` was lost or not copied.",
        effect: "Nothing can be restored from the archive yet.",
        action: "Wait for the next flush, which happens within `log-backup.max-flush-interval` (3 minutes by default). `tikv-pitr log status -u PD:2379` shows the checkpoint. If the log has stopped, copy `v1/global_checkpoint/` back."
    }
    NotALog = 1403 => Conflict {
        title: "The storage does not contain a log backup",
        cause: "Its `backupmeta` belongs to a snapshot backup, or is too large to belong to a log.",
        effect: "Nothing was written.",
        action: "Specify the storage URL of the log."
    }
    UnknownLog = 1404 => Conflict {
        title: "The storage contains log files of an unknown task",
        cause: "`backupmeta` is missing, and `tikv-pitr/` does not identify the task that wrote the files.",
        effect: "Nothing was changed.",
        action: "Use an empty storage, or recover `backupmeta` from a copy."
    }
    OtherClustersArchive = 1405 => Conflict {
        title: "The archive belongs to another cluster",
        cause: "The cluster ID in `backupmeta` differs from the one that PD reports.",
        effect: "Nothing was written.",
        action: "Check the PD address and the storage URL. Each cluster needs its own storage."
    }
    ArchiveClaimed = 1406 => Conflict {
        title: "Another task has just claimed the storage",
        cause: "Two logs were started in this storage at the same time.",
        effect: "Nothing was changed.",
        action: "Use another storage."
    }
    ArchiveDamaged = 1407 => Damage {
        title: "The archive is damaged",
        cause: "An object is missing, or its contents do not match its metadata.",
        effect: "A restore that needs the object fails. Its target may already contain undamaged partitions, and must not be used until a restore completes.",
        action: "Recover the object from a copy with `tikv-pitr archive repair -s URL --from COPY`, or copy it back if only BR wrote the archive. Then run the command again; an interrupted restore resumes. Or choose a point in time before the object was written, and restore into an empty target. `tikv-pitr verify data -s URL` lists all damage. If the cluster still runs, `tikv-pitr snapshot create -u PD:2379` makes later points in time restorable; if you use the backups of BR, run `br backup full` instead."
    }
    UnsupportedArchive = 1408 => Conflict {
        title: "The archive needs a key, or another version",
        cause: "The archive is encrypted and no key was specified. Or another tool removed required records from the log without recording their new location, or changed the archive in a way that this version does not support.",
        effect: "Nothing was written.",
        action: "For an encrypted archive, specify `--master-key URL`, or `--log.crypter.method` with `--log.crypter.key-file`; `tikv-pitr key list -s URL` names its keys. If records were removed, choose a point in time that does not need them, or restore with `br`. Do not delete the migration that the message names: this does not bring the records back, and `br` could no longer restore them either."
    }
    KeyNotInLog = 1409 => NotFound {
        title: "The log has no record of the key",
        cause: "The key did not change in the requested period, is outside the task's key ranges, or was specified in the wrong format.",
        effect: "A restore from this archive does not change the key in that period.",
        action: "Check the format of the key (raw text, `hex:`, `encoded:`) and the times. A value that is older than the log has no log record. If the key did change in that period, the change is missing from the archive: stop the task and start a new log in an empty storage with `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --with-snapshot`."
    }
    UnreferencedLog = 1410 => NotFound {
        title: "No metadata file refers to the log file",
        cause: "A flush was interrupted before it wrote its metadata file, and its records were written again under another name.",
        effect: "None: restores do not read the object, and no checkpoint depends on it.",
        action: "No action is needed. `tikv-pitr verify data -s URL` lists all such objects."
    }
    OpaqueObject = 1411 => NotFound {
        title: "The object cannot be displayed",
        cause: "The object is not part of a log archive: another tool or a user put it there.",
        effect: "None: the object is never read.",
        action: "Run `tikv-pitr archive ls -s URL` to list the objects of the archive."
    }
    HistoryForked = 1412 => Conflict {
        title: "The archive contains a different history of the cluster",
        cause: "The archive extends further than this cluster's log ever did: the disks of PD and TiKV were rolled back to an older copy, or this is a clone of a cluster that still writes to the archive.",
        effect: "Nothing more is written to the archive, because discarded rows would be mixed with new ones. It can be restored up to its checkpoint.",
        action: "Stop the task and start a new log in an empty storage, without `--start-ts`: `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --with-snapshot`. Retain the old archive for times up to its checkpoint. If a clone of this cluster wrote to the archive, shut down the clone, stop the task, and run `log start` with `--take-over`, which removes the clone's data from the log. If another tool logged this same cluster there, run `log start` with `--same-history` to continue the archive."
    }
    ArchiveHeld = 1413 => Conflict {
        title: "Another cluster writes to the archive",
        cause: "The archive is claimed by a cluster with the same ID but another PD: this cluster is a clone of it, or all PD addresses have changed. Or all processes that renewed the claim stopped at the same time, which takes 2 minutes to detect.",
        effect: "Nothing is written to the archive. Changes are still captured, and nothing is lost as long as GC is blocked.",
        action: "If the claim names this PD, wait. If this cluster is a clone, stop its task and start a log in a separate storage. If this is the same cluster at new addresses, or a clone wrote to the archive and has been shut down, stop the task and run `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --take-over`. The clone's data is moved to `tikv-pitr/moved-out/`."
    }
    ArchiveIncomplete = 1414 => Gap {
        title: "Changes are missing from the archive",
        cause: "Objects were deleted (manually or by a lifecycle rule of the bucket), a copy or replica is incomplete, or a flush was lost.",
        effect: "A restore would produce incorrect data.",
        action: "Recover the objects with `tikv-pitr archive repair -s URL --from COPY` or from an older version of the bucket, or choose a point in time before the first gap, which `tikv-pitr gaps -s URL` shows. With `--accept-gaps`, `restore point` restores the remaining data. The log continues, and every point in time from the next snapshot on can be restored: take one with `tikv-pitr snapshot create -u PD:2379`."
    }
    TruncationRunning = 1415 => Conflict {
        title: "The archive is being truncated",
        cause: "A truncation (`log truncate`, the retention job of `serve`, or BR) is running or was interrupted on another machine, as an object named `truncating.lock…` indicates. Or a truncation deleted objects while this command was reading them.",
        effect: "This command deleted nothing.",
        action: "Wait for the truncation to finish, and run the command again. A lock of tikv-pitr expires 15 minutes after its process was lost. A lock of `br` may never expire: delete it if no truncation is running."
    }
    KeyHadNoValue = 1416 => NotFound {
        title: "The key had no value",
        cause: "At that point in time the key was deleted or not yet written, or it was specified in the wrong format.",
        effect: "None: a restore to that point in time would give the same result.",
        action: "Run `tikv-pitr history KEY -s URL` to list all values of the key. Check the format of the key (raw text, `hex:`, `encoded:`)."
    }
    NotACopy = 1417 => Conflict {
        title: "The storage is not a copy of this archive",
        cause: "The storage contains other data, the archive itself, or a copy of another log; or the history of the archive has changed since it was copied; or a log was to be started in a copy.",
        effect: "Nothing was overwritten or deleted.",
        action: "Specify an empty storage, or one that `archive copy` wrote for this archive."
    }
    CopyIncomplete = 1418 => Damage {
        title: "The copy lacks a part of the archive",
        cause: "Objects of the source are missing or damaged, or were deleted before they were copied.",
        effect: "Everything else was copied. The copy does not claim the times that it cannot restore, and continues after the next snapshot.",
        action: "`tikv-pitr verify data -s URL` lists the damage in the source. If it cannot be repaired, run `tikv-pitr snapshot create -u PD:2379`, and copy again."
    }
    NewerArchive = 1419 => Conflict {
        title: "The archive needs a newer version",
        cause: "A newer version of tikv-pitr wrote the catalog of the archive, and uses a feature that this version does not support.",
        effect: "Nothing was changed. The archive is not damaged.",
        action: "Upgrade tikv-pitr on this machine to the version that writes the archive. Do not repair or delete the catalog."
    }
    OutsideWindow = 1501 => Usage {
        title: "The time is outside the recovery window",
        cause: "The time is before the start of the log or after its checkpoint.",
        effect: "Nothing was written.",
        action: "Choose a time within the recovery window, which `tikv-pitr log metadata -s URL` shows."
    }
    NotProvenEmpty = 1502 => Usage {
        title: "The log alone may be incomplete",
        cause: "The log contains only changes since its start, and the key ranges are not known to have been empty then.",
        effect: "Nothing was written.",
        action: "Choose a time after a snapshot in the archive; `tikv-pitr snapshot create -u PD:2379` takes one. Commands that restore or read data also accept `--snapshot URL` for a snapshot that is stored elsewhere, and `--log-only` for the logged changes without the older data."
    }
    TargetIsSource = 1503 => Conflict {
        title: "The target is the source cluster of the archive",
        cause: "The target has the same cluster ID as the archive.",
        effect: "Nothing was written.",
        action: "Restore into a new cluster."
    }
    TargetClockBehind = 1504 => Conflict {
        title: "The target's clock is behind the restored time",
        cause: "Records with timestamps in a cluster's future are invisible to its clients and can crash TiKV.",
        effect: "Nothing was written.",
        action: "Correct the clock of the target's PD, or raise its TSO."
    }
    TargetNotEmpty = 1505 => Conflict {
        title: "The target is not empty",
        cause: "The key ranges to restore contain other data, a snapshot that was restored separately, or remains of deleted data: tombstones and locks that reads do not show, but that would hide restored keys.",
        effect: "Nothing was written.",
        action: "Restore into a new, empty cluster. To restore a volume next to the live one, add `--as NEW_NAME`. Do not restore a snapshot separately before its log: `restore point` with `--snapshot URL` restores both."
    }
    RestoredInPart = 1506 => Partial {
        title: "The restore was interrupted",
        cause: "The target, the network or the storage failed after the first write. Or the restore's registration in the target's PD expired, so other tools may have written to the target.",
        effect: "The target may contain partial data: do not use it.",
        action: "Run the same command again, which resumes the restore. `tikv-pitr restore status -u PD:2379` shows its progress."
    }
    TargetDiffers = 1507 => Damage {
        title: "The restored data does not match the archive",
        cause: "A client wrote to the target, or a hardware or software fault changed the data.",
        effect: "Do not use the target.",
        action: "Restore again into a new, empty target, and make sure that no client writes to it."
    }
    ProofNotMade = 1508 => Unverified {
        title: "Restored, but not verified",
        cause: "The target could not be read after the last write.",
        effect: "The record digests match, but the data that clients see was not compared.",
        action: "Run `tikv-pitr verify scan -u PD:2379 --at TIME` on the target, then with the PD of the source, and compare the digests."
    }
    BadTempDir = 1509 => Usage {
        title: "The temporary directory is unusable",
        cause: "The directory does not exist, is not writable, or has too little free space.",
        effect: "Nothing was written to the target.",
        action: "Free up space there, or specify a writable directory on a larger disk with `--temp-dir`."
    }
    TooLittleMemory = 1510 => Usage {
        title: "The memory limit is too low",
        cause: "`--memory` is less than one sort run and one request need, or the list of slices to read (about 300 bytes each) exceeds a quarter of it.",
        effect: "Nothing was written to the target.",
        action: "Increase `--memory`, or choose an earlier point in time."
    }
    TargetIsLogged = 1511 => Conflict {
        title: "A log is running on the target",
        cause: "A log backup task covers keys that would be restored. TiKV's change stream omits data that a restore ingests, so that data would be silently missing from the log.",
        effect: "Nothing was written.",
        action: "Check `-u`: a cluster with a log is usually in use. Restore into a new, empty cluster. Only if this cluster is empty, stop its log with `tikv-pitr log stop -u PD:2379 --task-name NAME --wait 0s`. After the restore, start a new log in an empty storage: `tikv-pitr serve -u PD:2379 -s URL`."
    }
    RestoredAroundGaps = 1512 => Unverified {
        title: "Changes are missing from the archive",
        cause: "The archive has gaps, and `--accept-gaps` was specified. Or, since the last snapshot, a range was deleted or files were ingested, neither of which is logged, or a DDL job of TiDB may have bypassed the log. Or the data has keys that begin with `r`, which older sidecars did not log. Or no meta refers to a log file from a time before `serve` supervised the log.",
        effect: "The result matches the archive. Keys in a gap may have old values or be missing.",
        action: "List the gaps with `tikv-pitr gaps -s URL`, and compare the affected data with another source before you use the result."
    }
    NothingToAbort = 1513 => NotFound {
        title: "No restored volume has this name",
        cause: "`--remove-volume` deletes a volume that `restore point` restored with `--volume`. No volume was restored under this name, or another volume has been formatted there since.",
        effect: "Nothing was deleted.",
        action: "Check the name with `tikv-pitr volumes -u PD:2379`. Never run `juicefs destroy` on a restored copy: it shares its bucket with the live volume, whose files would be deleted."
    }
    OtherRestoreBegun = 1514 => Conflict {
        title: "Another restore was interrupted",
        cause: "The target, or the name of the restored volume, contains an unfinished restore from another archive, to another point in time, or by another version.",
        effect: "Nothing was written.",
        action: "Run the interrupted command again, which resumes that restore. Or abort it with `tikv-pitr restore abort -u PD:2379 --yes`; for a volume, add `--remove-volume --yes` to the interrupted command."
    }
    VolumeReplaced = 1515 => Conflict {
        title: "A JuiceFS volume was destroyed in the period to restore",
        cause: "`juicefs destroy` deletes a volume without logging the deletion. Another volume was later formatted at the same path, so its changes would be applied on top of the old volume's files.",
        effect: "Nothing was written, because the files of both volumes would be mixed.",
        action: "Choose a point in time before the volume was destroyed, or start from a snapshot taken after the new volume was formatted. Commands that restore or read data accept `--snapshot URL` for such a snapshot, and `--accept-destroyed` to use both volumes, mixed."
    }
    StagingInTheWay = 1516 => Usage {
        title: "The staging storage is already in use",
        cause: "`--staging` points to the archive being restored, to a folder inside or above it, or to a storage that contains a log or a backup.",
        effect: "Nothing was written.",
        action: "Specify a separate bucket or folder outside the archive."
    }
    StagingNotRead = 1517 => Usage {
        title: "A store cannot read the staging storage",
        cause: "`--staging` points to a local directory that the store's machine does not share, or to an endpoint that the store cannot reach; or its credentials do not allow reading.",
        effect: "Nothing was written to the target.",
        action: "Specify a storage that every store of the target can reach at the same URL, with the credentials in the URL. Or omit `--staging`, so that the files are sent directly to the stores."
    }
    RestoredVolumeInUse = 1518 => Conflict {
        title: "The restored volume is in use",
        cause: "`--remove-volume` deletes a volume that `restore point` restored with `--volume`. This volume is mounted, or has been modified since the restore.",
        effect: "Nothing was deleted.",
        action: "Unmount the volume on all clients. Add `--discard-changes` to delete it together with the changes made since the restore."
    }
    VolumeNotInArchive = 1519 => NotFound {
        title: "The volume is not in the archive",
        cause: "`--volume` identifies a JuiceFS volume by the path in its metadata URL, not by the name given to `juicefs format`. The archive has no volume at this path at that point in time.",
        effect: "Nothing was written.",
        action: "Specify one of the volumes that the message lists, or a point in time at which the volume existed."
    }
    NothingToRestore = 1520 => NotFound {
        title: "There is nothing to restore",
        cause: "The archive contains no data at that point in time: everything had been deleted, nothing had been written yet, or the snapshot covers an empty cluster or keys that do not exist.",
        effect: "Nothing was written.",
        action: "If the data was deleted, choose an earlier point in time; if it was not written yet, a later one. `tikv-pitr archive stat -s URL` shows the contents and the time range of a log."
    }
    NoUnfinishedRestore = 1521 => NotFound {
        title: "There is no unfinished restore",
        cause: "`restore status` and `restore abort` apply to a running or interrupted restore of a whole cluster. There is no such restore, or it has written all data.",
        effect: "None.",
        action: "To abort the restore of a JuiceFS volume, add `--remove-volume` to its `restore point` command."
    }
    RestoreAborted = 1522 => Partial {
        title: "The restore was aborted",
        cause: "`restore abort --yes` was run for this cluster.",
        effect: "The target may contain partial data: do not use it.",
        action: "Restore into a new, empty cluster."
    }
    BadTargetDirectory = 1523 => Usage {
        title: "The target directory is unusable",
        cause: "The directory in `--to rocksdb:DIR` is not empty, is not writable, or contains another interrupted restore.",
        effect: "Nothing was restored.",
        action: "Specify a new directory."
    }
    TargetFull = 1524 => Conflict {
        title: "The target has too little free space",
        cause: "According to PD, a store of the target has less free space than its share of the restored data.",
        effect: "Nothing was written to the target.",
        action: "Free up space on the stores, or add stores. `tikv-pitr restore point -u PD:2379 -s URL --dry-run` shows how much each store needs."
    }
    ClusterDiffers = 1525 => Damage {
        title: "The cluster does not match its archive",
        cause: "A record is missing from the log or damaged. Or the cluster was changed without logging: by a restore, an import, `juicefs destroy` or a disk fault.",
        effect: "A restore to this point in time produces the data in the archive, which differs from the data that the cluster had.",
        action: "Inspect the listed keys with `tikv-pitr history KEY -s URL`. If the cluster is correct, run `tikv-pitr snapshot create -u PD:2379`, so that restores to later times start from a new snapshot."
    }
    UnknownBucket = 1526 => Config {
        title: "Cannot open the bucket of the volume",
        cause: "The settings of the JuiceFS volume specify a storage type or address format that is not supported.",
        effect: "The state of the volume's file contents is unknown.",
        action: "Specify the URL of the bucket with `--bucket`."
    }
    ContentsMissing = 1527 => Damage {
        title: "File contents are missing",
        cause: "Their objects were deleted from the bucket. JuiceFS deletes objects when the trash is emptied or a file is rewritten.",
        effect: "The metadata of these files can be restored, but reading them fails with `input/output error`.",
        action: "If the bucket retains deleted objects, recover them with `tikv-pitr volumes undelete PATH --volume NAME --at TIME -s URL`. For the other files, choose another point in time, or recover the objects from a copy of the bucket."
    }
    ContentsNotKept = 1528 => Config {
        title: "The bucket does not retain deleted objects",
        cause: "Versioning is disabled or suspended, so deletions in the bucket are permanent.",
        effect: "Nothing was changed.",
        action: "Enable versioning, and run the command again."
    }
    TidbNotVerified = 1529 => Unverified {
        title: "Restored, but the TiDB data may be inconsistent",
        cause: "Since the snapshot, TiDB has built an index by ingesting files, or has run another DDL job that may bypass the log, such as `FLASHBACK CLUSTER`. Or a DDL job was queued or running at the restored time.",
        effect: "The target matches the archive. The named indexes lack entries, and TiDB resumes an unfinished DDL job when it starts, even one that drops a table.",
        action: "For an index, run the printed SQL before applications connect; `--dry-run` prints it too. Otherwise restore into a new cluster, to a time before the statement was issued or after the next snapshot."
    }
    FilesInTheWay = 1530 => Conflict {
        title: "The destination contains conflicting files",
        cause: "The destination contains different files with the same names, or another recovery into it has not finished.",
        effect: "These files were not changed.",
        action: "Run the command again with `--overwrite`, or choose another destination."
    }
    RecoveredInPart = 1531 => Partial {
        title: "Some files were not recovered",
        cause: "JuiceFS could not read them, or they could not be written to the destination.",
        effect: "The files that were copied are complete.",
        action: "Fix the cause and run the command again; it continues where it stopped."
    }
    JuicefsFailed = 1532 => Config {
        title: "Cannot start juicefs",
        cause: "`volumes recover` reads file contents through `juicefs webdav`. The program was not found, or could not open the volume.",
        effect: "No file was copied.",
        action: "Install JuiceFS, or specify its path with `--juicefs`. It needs the same environment as a mount of the volume."
    }
    WrongMount = 1533 => Config {
        title: "No usable mount of the volume",
        cause: "`volumes undo` changes the live volume through a mount. None was found that is writable, belongs to this volume and contains the path.",
        effect: "No file of the volume was changed.",
        action: "Mount the live volume, and specify its mount point with `--mount`. If you cannot read `.config` there, run the command as the owner of the mount, or wait for the next flush of the log."
    }
    UndoneInPart = 1534 => Partial {
        title: "Some changes were not undone",
        cause: "In a rewind, clients have written the keys since. In a volume, this user may not change the files, JuiceFS could not read their contents, or their folder was not found in the mount.",
        effect: "Nothing was deleted. The other changes were made.",
        action: "After a rewind, correct the listed keys with your own client. Otherwise fix the cause and run the same command again; it continues where it stopped. For a folder that was not found, mount the whole volume, or wait for the next flush of the log."
    }
    UndoRunning = 1535 => Conflict {
        title: "Another undo is running",
        cause: "Only one `volumes undo` at a time may use an undo folder, and a revert has to end before the burst is undone again.",
        effect: "Nothing was changed.",
        action: "Wait for the other command to end, and run this one again."
    }
    NoUndo = 1536 => NotFound {
        title: "There is no undo to revert",
        cause: "The undo was made by another user, for another path or interval, or through a mount of a higher folder; or its folder in `.tikv-pitr-undo` was deleted.",
        effect: "Nothing was changed.",
        action: "Run the command as the user who made the undo, with the same path, times and mount."
    }
    VolumeFull = 1537 => Conflict {
        title: "The volume has too little free space",
        cause: "The files that `volumes undo` would restore exceed the capacity of the volume, or the quota of a folder.",
        effect: "The plan was not applied.",
        action: "Free up space, or raise the limit with `juicefs config` or `juicefs quota set`, and run the command again. Root needs no space for files that are still in the trash."
    }
    RestoredWithoutContents = 1538 => Unverified {
        title: "Restored, but files may lack their contents",
        cause: "An archive has only the metadata of a JuiceFS volume. JuiceFS has deleted the contents of some files from the bucket since that point in time, or neither the bucket nor the log shows that they exist.",
        effect: "The target matches the archive. Reading a file without contents fails with `input/output error`.",
        action: "If the bucket retains deleted objects, recover them with `tikv-pitr volumes undelete / --volume NAME --at TIME -s URL`. Otherwise take the listed files from another point in time, or from a copy of the bucket."
    }
    Unproven = 1539 => Unverified {
        title: "The point in time is not proven to be exact",
        cause: "Nothing is known to be wrong, but evidence is missing: `serve` did not seal the log or could not watch a store, or the time is within seconds of a change that bypassed the log. Or a command about the present did not find the last minutes in the archive.",
        effect: "The result matches the archive, but may differ from the cluster.",
        action: "Choose a time that `tikv-pitr gaps -s URL` lists as exact, or accept this one with `--accept-doubts`."
    }
    RestoreAccessDenied = 1540 => Conflict {
        title: "The restore worker may not use this storage or key",
        cause: "A worker reads local files, and uses its own credentials and keys, only for the storages in its configuration.",
        effect: "The request was refused.",
        action: "Restart the worker with `--restore-from URL` for the storage, and with `--master-key URL` if the archive is encrypted."
    }
    TableNotFound = 1550 => NotFound {
        title: "The database or table is not in the archive",
        cause: "The name is misspelled, nothing had it at that time, or a backup of BR has omitted it.",
        effect: "Nothing was written.",
        action: "Run `tikv-pitr tables ls -s URL` to list all names with their times."
    }
    UnsupportedTable = 1551 => Conflict {
        title: "The table has an unsupported type or format",
        cause: "Its definition or one of its rows uses a feature of TiDB that this version does not know.",
        effect: "No output was completed. Other tables can be read by name.",
        action: "Upgrade tikv-pitr, or restore the archive into a new cluster and read the table there."
    }
    RowsNotInBackup = 1552 => NotFound {
        title: "The backup of BR lacks the rows of a table",
        cause: "The backup has a table filter, the table was dropped before the backup and recovered after it, or it was repartitioned during the backup.",
        effect: "Nothing was written, because the log has only the later changes.",
        action: "Specify a full backup that contains the table with `--snapshot URL`."
    }
    RowsNotVerified = 1553 => Unverified {
        title: "Written, but the rows may be wrong",
        cause: "`--accept-gaps` or `--log-only` was specified, or the cluster was changed without logging since the snapshot: by a range delete, an ingest or a flashback. Or the output format cannot represent a value.",
        effect: "The output matches the archive. Rows may be missing or have old values.",
        action: "Run `tikv-pitr gaps -s URL`, and choose a time before the change or after the next snapshot. Or compare the rows with another source before you use them."
    }
    UndecodableRecord = 1554 => Damage {
        title: "A record of TiDB cannot be decoded",
        cause: "A row or a record of the catalog is malformed, or does not match the definition of its table.",
        effect: "No output was completed.",
        action: "Run `tikv-pitr verify data -s URL`. If the archive is intact, report the problem, and restore into a new cluster to read the table."
    }
    ExportDirectoryInUse = 1560 => Conflict {
        title: "The directory for the export is in use",
        cause: "It contains other files, possibly a complete export, or another export is writing into it.",
        effect: "Nothing was exported, and its files are unchanged.",
        action: "Set `--to` to an empty or a new directory."
    }
    NoChangedRows = 1570 => NotFound {
        title: "There are no changes to undo",
        cause: "The tables were not changed by that transaction or in that period, or the changes have not reached the archive yet.",
        effect: "No file was written.",
        action: "Run `tikv-pitr tables history DB.TABLE -s URL` to list the transactions."
    }
    TableChangedSince = 1571 => Conflict {
        title: "The table has changed too much for an undo",
        cause: "Since the time to restore, the table was dropped or truncated, a column was modified or dropped, or partitions were removed, exchanged or reorganized.",
        effect: "No file was written.",
        action: "Get the earlier rows with `tikv-pitr tables export DB.TABLE --at TIME --to DIR -s URL`, load them into another database, and repair the table from there. Other tables can be undone by name."
    }
    TooManyDependentRows = 1572 => Conflict {
        title: "Too many rows depend on each other for an undo",
        cause: "A statement has shifted or permuted the values of a unique key across a large table.",
        effect: "No file was written.",
        action: "Get the earlier rows with `tikv-pitr tables export DB.TABLE --at TIME --to DIR -s URL`, load them into another database, and repair the table from there."
    }
    AdminAddressTaken = 1601 => Conflict {
        title: "The status address is in use",
        cause: "Another process, possibly another `serve`, listens on the address.",
        effect: "Nothing was started.",
        action: "Choose another `status-addr` (`--status-addr`), or stop the process that uses it."
    }
    AdminAddressDenied = 1602 => Auth {
        title: "No permission to listen on the status address",
        cause: "The operating system does not allow this user to listen on the address.",
        effect: "Nothing was started.",
        action: "Choose a port above 1023, or grant the permission."
    }
    AdminAddressUnusable = 1603 => Config {
        title: "Cannot listen on the status address",
        cause: "The operating system cannot listen on the address, for example because IPv6 is disabled.",
        effect: "Nothing was started.",
        action: "Correct `status-addr` (`--status-addr`)."
    }
    LastFlushFailed = 1604 => Partial {
        title: "Stopped, but the last flush failed",
        cause: "The storage or PD failed while the sidecar was shutting down.",
        effect: "Nothing is lost: the next start resumes from the checkpoint.",
        action: "See the message and the process log for the cause. Start the sidecar again when the storage and PD are available."
    }
    ChangeStreamEnded = 1605 => TryAgain {
        title: "The change stream ended",
        cause: "The store closed the stream or became unavailable, or the sidecar could not continue reading it.",
        effect: "The checkpoint is unchanged, and the changes after it are read again.",
        action: "The sidecar reconnects automatically. If the error persists, fix the cause that the message names."
    }
    RowRefused = 1606 => TryAgain {
        title: "A row in the change stream was rejected",
        cause: "The row violates the protocol.",
        effect: "The checkpoint is unchanged, and the region is read again from it.",
        action: "No action is needed unless the error recurs. If it does, report a bug and include the message."
    }
    ReadTooLate = 1607 => TryAgain {
        title: "A range was read from too late a timestamp",
        cause: "A subscription started after the last durable timestamp of its range.",
        effect: "The checkpoint of the range is unchanged, and the changes after it are read again.",
        action: "No action is needed unless the error recurs. If it does, report a bug and include the message."
    }
    StoreTaken = 1608 => Conflict {
        title: "Another sidecar serves the store",
        cause: "Two sidecars are running with the same store ID, or this one was suspended until its lease in PD's etcd expired and another one took over.",
        effect: "None: the other sidecar captures the store, and this one has published nothing since.",
        action: "Run one sidecar per store. The message contains the address of the other sidecar; stop one of the two. A restore worker is a sidecar too: to add `-s` or another setting, restart that process with it."
    }
    TikvDoesNotFlush = 1609 => TryAgain {
        title: "A TiKV does not flush its log to the storage",
        cause: "TiKV writes the log itself, and its flushes fail or hang. Or it has not loaded the task, because it missed the start or the end of a pause while its connection to PD was interrupted.",
        effect: "Nothing is lost yet: TiKV retains the changes, and GC is blocked. The checkpoint does not advance.",
        action: "`serve` makes a TiKV reload a task that it has not loaded, unless the task has a KMS key: then restart that TiKV. To reload another task yourself, run `tikv-pitr log pause -u PD:2379 --task-name NAME` and then `tikv-pitr log resume -u PD:2379 --task-name NAME`, or restart that TiKV. If flushes fail, search the log of that TiKV for `log backup` and `flush`. TiKV needs access to the storage, with its own credentials or those of the task (`--send-credentials-to-tikv`), and free space in `log-backup.temp-path`."
    }
    CannotListen = 1610 => Conflict {
        title: "Cannot listen on the address",
        cause: "Another process listens on the address, the operating system denies it, or it does not belong to this machine.",
        effect: "Nothing was started.",
        action: "Stop the process that uses the address, or choose another one. For `view`, `--listen 127.0.0.1:0` selects a free port."
    }
    ClaimExpired = 1611 => TryAgain {
        title: "The claim on the archive has expired",
        cause: "The claim was not renewed in time, because the storage refuses writes or the sidecars cannot reach each other.",
        effect: "Nothing is lost: changes are still read, and are written after the next renewal.",
        action: "Run `tikv-pitr check -u PD:2379`, and fix what it reports."
    }
    RetentionAwaitsDecision = 1612 => Config {
        title: "Retention waits for a decision",
        cause: "`--retention` could delete what is still needed: the archive records a longer period, its catalog was lost with its pins, or BR began the log and its full backups are not known.",
        effect: "Nothing is deleted, and the log continues.",
        action: "Run the command that `status` prints. For a log of BR, restart `serve` with `--br-backups URL`, the location of the full backups, or with `--br-backups none` if you do not restore with BR."
    }
    JobNotRun = 1613 => Config {
        title: "No process runs a configured job",
        cause: "The `serve` that has the setting does not run the jobs, and the one that runs them lacks the setting.",
        effect: "The log continues, but the job does not run.",
        action: "Restart that process, with all settings of the others too. To end this work, restart it with `-s` and with that setting turned off."
    }
    SnapshotInTheWay = 1701 => Conflict {
        title: "The storage for the snapshot is not empty",
        cause: "It contains a finished backup, a log, or an unfinished snapshot of other keys.",
        effect: "Nothing was changed.",
        action: "Use an empty storage or folder for each snapshot. To resume an unfinished snapshot, specify the same keys."
    }
    SnapshotNotTaken = 1702 => TryAgain {
        title: "The snapshot could not be completed",
        cause: "A store cannot write to the storage or does not respond, or a transaction holds a lock for a long time.",
        effect: "No `backupmeta` was written, so the partial snapshot is never used for a restore.",
        action: "Fix the cause that the message names, and run the same command again to resume the snapshot."
    }
    NotASnapshot = 1703 => Conflict {
        title: "The storage does not contain a snapshot of transactional data",
        cause: "The storage contains a log, a backup of tables or raw keys, or an encrypted backup.",
        effect: "Nothing was written.",
        action: "Specify the storage of a snapshot taken by `backup txn` or `br backup txn`. The `tables` commands also read a backup of `br backup full`, alone or with a log: then check that `-s` is the URL of the log."
    }
    LogNotProven = 1704 => Conflict {
        title: "The log is not known to be complete",
        cause: "Part of the log has neither a seal nor a sidecar's completeness proof, or the cluster was changed without logging. A snapshot created from this log would appear complete and hide any missing changes.",
        effect: "No snapshot was created.",
        action: "Take a snapshot of the cluster instead: `tikv-pitr snapshot create -u PD:2379`."
    }
    NotAStandby = 1801 => NotFound {
        title: "The cluster is not a standby",
        cause: "No follower has run against this PD.",
        effect: "Nothing was changed.",
        action: "Specify the PD of the standby with `-u`. To create a standby, run `tikv-pitr standby follow -u NEW_PD:2379 -s URL` against a new, empty cluster."
    }
    OtherStandby = 1802 => Conflict {
        title: "The standby follows another log",
        cause: "The archive is neither the one that the standby was loaded from nor a copy of it.",
        effect: "Nothing was written.",
        action: "Specify the archive that `tikv-pitr standby status -u PD:2379` shows. Another log needs a new, empty cluster."
    }
    StandbyPromoted = 1803 => Conflict {
        title: "The standby was promoted",
        cause: "A promoted cluster belongs to its clients, and never follows an archive again.",
        effect: "Nothing was written.",
        action: "Use a new, empty cluster as the next standby."
    }
    StandbyBusy = 1804 => TryAgain {
        title: "Another process is working on the standby",
        cause: "Another `standby promote` or `standby reload` is running, or this process could not renew its lease in PD for 10 seconds.",
        effect: "This process has stopped writing. A step that it had begun is completed by the next one.",
        action: "Run the command again."
    }
    StandbyOfTidb = 1805 => Conflict {
        title: "A standby of TiDB has limits",
        cause: "The archive contains TiDB data. The log lacks indexes that were built by ingesting files, and data in PD or TiFlash. After each DDL statement that may ingest files, such as `ADD INDEX` or `MODIFY COLUMN`, the standby waits for a snapshot and reloads.",
        effect: "Nothing was loaded.",
        action: "Use TiCDC for TiDB. To accept the limits, specify `--accept-tidb`, and start no TiDB server on the standby before its promotion."
    }
    StandbyBehind = 1806 => Lag {
        title: "The standby is not up to date",
        cause: "No follower is running, it is still loading, or the archive does not advance or has a gap.",
        effect: "A failover without the archive would lose the writes after the position.",
        action: "Check the log of `tikv-pitr standby follow -u PD:2379 -s URL`, and `tikv-pitr status -u PD:2379` on the source."
    }
    StandbyDiffers = 1807 => Damage {
        title: "The standby differs from the source",
        cause: "A client has written to the standby, a comparison has found another value than the archive has, or a range delete or an import has bypassed the log.",
        effect: "A promotion would serve data that the source never had.",
        action: "After a range delete or an import, wait for the next snapshot: the follower reloads by itself. Otherwise stop all clients of the standby, and run `tikv-pitr standby reload -u PD:2379`, which discards their writes."
    }
    NotPromoted = 1808 => Conflict {
        title: "The standby was not promoted",
        cause: "It cannot reach the requested point in time, or a planned switch would lose writes.",
        effect: "The cluster is still a standby, and its followers continue.",
        action: "Run `tikv-pitr standby status -u PD:2379`."
    }
    PromotedWithDoubts = 1809 => Unverified {
        title: "The promoted cluster may have wrong data",
        cause: "The standby was promoted although it differed from the source, a change had bypassed the log, or a part of the log had no proof.",
        effect: "The cluster accepts clients. Deleted keys may have reappeared, or imported keys may be missing.",
        action: "Check the data before clients use it, or restore another point in time into a new cluster with `tikv-pitr restore point`."
    }
    Internal = 1900 => Internal {
        title: "Internal error",
        cause: "tikv-pitr reached an unexpected state. This is a bug.",
        effect: "The command did not complete.",
        action: "Report a bug, and include the message and the process log."
    }
    NotReady = 1901 => TryAgain {
        title: "Temporarily unavailable",
        cause: "A required component failed. The failure may be temporary.",
        effect: "The operation did not complete. A running `serve` retains its checkpoint.",
        action: "Try again."
    }
    TooFewFiles = 1902 => TryAgain {
        title: "Too many open files",
        cause: "The process or the machine has reached its limit of open files, which includes network connections.",
        effect: "The operation that needed the file or connection did not complete.",
        action: "Raise the limit: `ulimit -n 65536` in the shell that starts the process, `LimitNOFILE=65536` in its systemd unit, or `--ulimit nofile=65536` for `docker run`."
    }
}

impl Code {
    /// Returns the code of a failure in its one-line form.
    pub fn of_line(line: &str) -> Option<Code> {
        Code::parse(line.split_once(": ")?.0)
    }

    /// The code that a text such as `PITR1302`, `pitr1302` or `1302` names.
    pub fn parse(text: &str) -> Option<Code> {
        let digits = text
            .get(..4)
            .filter(|head| head.eq_ignore_ascii_case("PITR"))
            .map_or(text, |_| &text[4..]);
        let number: u16 = digits.parse().ok()?;
        ALL.iter().copied().find(|code| *code as u16 == number)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PITR{:04}", *self as u16)
    }
}

/// The reference of all codes as Markdown, for `docs/errors.md`.
pub fn reference() -> String {
    let mut out = String::from(
        "# Error codes\n\n\
         `tikv-pitr explain CODE` prints the entry for one code. This page is generated from\n\
         `ops/failure/src/codes.rs`.\n",
    );
    for code in ALL {
        let page = code.page();
        let exit = code.exit() as u8;
        out.push_str(&format!(
            "\n## {code}: {}\n\n- Cause: {}\n- Effect on the data: {}\n- What to do: {}\n- Exit code: {exit}\n",
            page.title, page.cause, page.effect, page.action
        ));
    }
    out
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn numbers_ascend_and_every_page_says_everything() {
        assert!(
            ALL.windows(2)
                .all(|pair| (pair[0] as u16) < (pair[1] as u16))
        );
        for code in ALL {
            let Page {
                title,
                cause,
                effect,
                action,
            } = code.page();
            for text in [title, cause, effect, action] {
                assert!(text.len() > 4 && text.trim() == text, "{code}: {text:?}");
            }
            for sentence in [cause, effect, action] {
                assert!(sentence.ends_with('.'), "{code}: {sentence:?}");
            }
            assert!(!title.ends_with('.'), "{code}: a title is no sentence");
        }
    }

    #[test]
    fn a_code_is_read_in_each_form_that_people_type() {
        for text in ["PITR1302", "pitr1302", "1302"] {
            assert_eq!(Code::parse(text), Some(Code::TaskNotFound));
        }
        for text in ["", "PITR", "PITR9999", "13020", "é302", "PITRé", "-1302"] {
            assert_eq!(Code::parse(text), None, "{text}");
        }
    }

    /// The code below a directory, without its tests.
    fn sources(dir: &Path, found: &mut String) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                sources(&path, found);
            } else if path.extension().is_some_and(|ending| ending == "rs")
                && !path.ends_with("codes.rs")
            {
                let text = fs::read_to_string(&path).unwrap();
                found.push_str(text.split("#[cfg(test)]\nmod tests").next().unwrap());
            }
        }
    }

    #[test]
    fn every_code_of_the_table_is_used_by_some_failure() {
        let mut text = String::new();
        for dir in [
            "..",
            "../../sidecar/src",
            "../../sidecar/daemon",
            "../../sidecar/jobs",
        ] {
            sources(Path::new(dir), &mut text);
        }
        let used = |code: &Code| {
            let name = format!("Code::{code:?}");
            text.match_indices(&name).any(|(at, _)| {
                let next = text[at + name.len()..].chars().next();
                !next.is_some_and(char::is_alphanumeric)
            })
        };
        let unused: Vec<_> = ALL.iter().filter(|code| !used(code)).collect();
        assert!(unused.is_empty(), "never used: {unused:?}");
    }
}
