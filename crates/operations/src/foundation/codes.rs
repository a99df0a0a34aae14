//! Every error code of the binary, in one table: what happened, why, what it means for the data,
//! what to do. `tikv-pitr explain CODE` and `docs/errors.md` are made from it; a failure takes
//! from here what it does not say itself. Numbers are a promise: never reused, never renumbered.
//!
//! 10xx command line and configuration, 11xx cluster, 12xx storage, 13xx task, 14xx archive,
//! 15xx restore, 16xx running sidecar, 17xx snapshots, 19xx the rest. Exit codes: `failure`.

use std::fmt;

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
    ($($name:ident = $number:literal { title: $title:literal, cause: $cause:literal,
        effect: $effect:literal, action: $action:literal })*) => {
        /// An error code; shown as `PITRnnnn`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u16)]
        pub enum Code { $(#[doc = $title] $name = $number,)* }

        /// All codes, ascending.
        pub const ALL: &[Code] = &[$(Code::$name,)*];

        impl Code {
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
    BadArguments = 1001 {
        title: "The command line is wrong",
        cause: "A verb or flag does not exist, a value has the wrong form, or a needed flag is missing.",
        effect: "Nothing was done.",
        action: "Read `tikv-pitr VERB --help`."
    }
    BadTime = 1002 {
        title: "A point in time is wrong",
        cause: "The text is none of the accepted forms, means several moments, or lies in the future of the cluster; or it is a local time, and the time zone of this machine is unknown.",
        effect: "Nothing was done.",
        action: "Paste a text that the message shows, or give a TSO, a time such as `20:48`, `2026-11-22 20:48` or `2026-11-22 20:48:00+0800`, `-10m` or `latest`."
    }
    BadRange = 1003 {
        title: "Key ranges are wrong",
        cause: "A range is not START_HEX:END_HEX, holds no key, or overlaps another.",
        effect: "Nothing was done.",
        action: "Give ranges in hex that do not overlap, or prefixes."
    }
    BadConfig = 1004 {
        title: "The configuration is wrong",
        cause: "The file cannot be read, is not TOML, or a key is unknown, missing or out of its limits.",
        effect: "Nothing was started.",
        action: "Correct the file; `tikv-pitr config check` names the place, `tikv-pitr serve --help` lists the keys."
    }
    BadAddress = 1005 {
        title: "An address is not usable",
        cause: "The text is not `host:port`, with or without `http://`; or it begins with `https://` and no certificates are given.",
        effect: "Nothing was done.",
        action: "Give the client URLs of PD as `host:port`, separated by commas."
    }
    BadStorageUrl = 1006 {
        title: "The URL of a storage is not usable",
        cause: "Unknown scheme, missing part, a parameter that the storage does not have, or a plain file where its folder should be.",
        effect: "Nothing was read or written.",
        action: "Give a URL such as `local:///backup/log`; cloud storages take the parameters of BR."
    }
    UnknownCode = 1007 {
        title: "No such error code",
        cause: "`explain` was asked for a code that this version does not have.",
        effect: "None.",
        action: "`tikv-pitr explain` without a code lists all."
    }
    Interrupted = 1008 {
        title: "Interrupted",
        cause: "The process was told to end by a signal before it was done.",
        effect: "What was written so far stays; nothing is reported as done.",
        action: "Run the verb again."
    }
    CannotWriteFile = 1009 {
        title: "A file on this machine cannot be written",
        cause: "The directory does not exist, is not writable, or the disk is full.",
        effect: "None on any data of the cluster or the archive.",
        action: "Give another directory."
    }
    BadCertificates = 1010 {
        title: "The certificates are not usable",
        cause: "A file cannot be read, is not PEM, holds no certificate or an encrypted key, or the key belongs to another certificate.",
        effect: "Nothing was done; nothing was spoken in the clear.",
        action: "Give the CA, the certificate and its key together, all PEM; the key not encrypted and readable for this user."
    }
    BadKeyFile = 1011 {
        title: "A key for an encrypted archive is not usable",
        cause: "The file cannot be read, holds something else than hex digits, or its length does not fit the method.",
        effect: "Nothing was read or written.",
        action: "Give the method and the key file with which the log or the snapshot was begun: `--log.crypter.method`, `--log.crypter.key-file`, `--master-key local:///FILE`; for snapshots `--crypter.method`, `--crypter.key-file`."
    }
    OutputLost = 1012 {
        title: "The output cannot be written",
        cause: "Stdout goes to a file whose disk or quota is full, or that is gone.",
        effect: "The verb did its work, and not all of its output arrived.",
        action: "Make room, or write the output elsewhere. A verb that only shows something can be given again; `tikv-pitr status` shows what another one did."
    }
    ClusterUnreachable = 1101 {
        title: "The cluster cannot be reached",
        cause: "PD, its etcd or a store does not answer, or has no leader at the moment.",
        effect: "A running sidecar keeps its checkpoint and reads on from it later; a verb did not do its work.",
        action: "Check the address and the network, and the certificates if the cluster has TLS (`--ca --cert --key`, `[security]`); try again when the cluster is up."
    }
    WrongCluster = 1102 {
        title: "PD belongs to another cluster",
        cause: "The address leads to a PD with another cluster id than before.",
        effect: "Nothing is written; two clusters in one log could not be told apart.",
        action: "Correct the addresses of PD."
    }
    ClusterRefused = 1103 {
        title: "PD refused a call",
        cause: "PD answered with an error that this version does not expect, or does not have the call.",
        effect: "The verb did not do its work.",
        action: "Compare the versions; report the message if the version is supported."
    }
    KeyLocked = 1104 {
        title: "A key is locked by a transaction",
        cause: "A client holds a lock, or died and left one behind, so that nobody may read the key at that time.",
        effect: "Nothing is wrong with the data; the read has no answer yet.",
        action: "Let a client read the key (that resolves a dead lock) and try again."
    }
    StoreNotFound = 1105 {
        title: "PD does not know the store",
        cause: "`store-id` or `store-address` names a store that is not among PD's.",
        effect: "Nothing is tailed.",
        action: "Set `store-address` to the address as PD has it, or `store-id`."
    }
    UnsafeTikvVersion = 1107 {
        title: "A TiKV that can abort while its changes are tailed",
        cause: "TiKV 7.5.5, 8.4.0 to 8.5.3 and the betas of 9.0 have assertions that ordinary transactions can break while changes are tailed.",
        effect: "Nothing was changed; tailing could end the TiKV process.",
        action: "Upgrade TiKV to 8.5.6 or later (7.5.6 or later of 7.5), or let TiKV write the log itself (`--source builtin`). `log start --allow-unsafe-version` starts all the same, for example with a build of TiKV's main branch, which has the fix and calls itself 9.0.0-beta.2; for tasks that other tools start, `allow-unsafe-version = true` in the configuration of every `serve`."
    }
    ClockBehind = 1108 {
        title: "PD's clock is behind the checkpoint",
        cause: "PD lost time, for example by a restore of its data; commits made now would lie below what counts as durable.",
        effect: "Nothing is published; changes made now would not count as new.",
        action: "Raise PD's TSO above the checkpoint; or start a new log into an empty storage, with `--with-base`."
    }
    SidecarSilent = 1109 {
        title: "The sidecar does not answer",
        cause: "No process listens at the admin address, it hangs, or something else answers there.",
        effect: "While no sidecar runs, the checkpoint stands still and the loss window grows; nothing that was reported is lost.",
        action: "Start `tikv-pitr serve`, or give the right `--sidecar` address."
    }
    TikvTooOld = 1110 {
        title: "A TiKV that is too old",
        cause: "A store runs a TiKV before 7.5.0, or with `--source builtin` before 6.5.0.",
        effect: "Nothing was changed; nothing is tailed.",
        action: "Upgrade TiKV; from 6.5.0 on its own log backup can be used (`log start --source builtin`)."
    }
    TwoObservers = 1111 {
        title: "TiKV backs up the same task itself",
        cause: "`log-backup.enable` is true in the store's configuration, so the TiKV writes the log of every task of its cluster.",
        effect: "Nothing is tailed on this store: two writers for one store would write everything twice.",
        action: "Let TiKV write the log, which needs no restart: run one `tikv-pitr serve` with `source = \"builtin\"` for the whole cluster and no sidecars. Or set `log-backup.enable = false` in TiKV's configuration and restart it."
    }
    NoOwnLogBackup = 1112 {
        title: "TiKV's own log backup is off",
        cause: "`log start --source builtin` relies on TiKV's own log backup, and `log-backup.enable` is not true at a store.",
        effect: "Nothing was changed; the changes of that store would be in no log.",
        action: "Set `log-backup.enable = true` in TiKV's configuration and restart it, or run sidecars and leave `--source` out."
    }
    ForeignAdvancer = 1114 {
        title: "An advancer that would lose rows leads",
        cause: "`log start --source builtin` was asked for a log that begins in the past (it goes on with an archive, or has `--start-ts`) while a TiDB or `br log advancer` leads. Stores still tell the checkpoints of the task before, and that advancer takes them for those of the new one.",
        effect: "Nothing was changed; rows written since that begin could be missing from the archive, and no tool would notice.",
        action: "End the advancer first, or start a log that begins now, into a new storage and without `--start-ts`."
    }
    OtherApi = 1115 {
        title: "A TiKV that keeps its keys in another way",
        cause: "`storage.api-version` is 2, or `storage.enable-ttl` is true, in TiKV's configuration.",
        effect: "Nothing was changed.",
        action: "Such a TiKV is not supported. Use a cluster with `storage.api-version = 1` and without `enable-ttl`; neither can be changed where there is data."
    }
    NoStoresYet = 1116 {
        title: "PD has no store yet",
        cause: "PD answers, and no TiKV has ever registered with it.",
        effect: "Nothing was done: there is no data yet. `serve` waits.",
        action: "Start a TiKV with this PD; or correct the address, if there should be stores."
    }
    PdFull = 1117 {
        title: "PD's etcd has no space left",
        cause: "The database of the etcd inside PD has reached its quota (`quota-backend-bytes`). It can be read, and takes nothing new.",
        effect: "Checkpoints stay where they are until there is room; what sidecars have read is kept.",
        action: "At each member of PD: `etcdctl compact` up to the current revision, `etcdctl defrag`, then `etcdctl alarm disarm`."
    }
    StoreRemoved = 1118 {
        title: "The store was removed from the cluster",
        cause: "PD calls the store a tombstone, or has forgotten it: it was scaled in, and other stores have its regions.",
        effect: "Nothing is missing from the log: the sidecars of the other stores read on. This one let go of GC.",
        action: "Take the sidecar away with its TiKV. Where it serves a new TiKV at the same machine, start it again with `store-address`."
    }
    StorageUnreachable = 1201 {
        title: "The storage cannot be reached",
        cause: "The network, the service or the file system failed in a way that may pass.",
        effect: "A running sidecar keeps what it read and its checkpoint; a verb did not do its work.",
        action: "Check the storage; try again."
    }
    StorageDenied = 1202 {
        title: "The storage refuses us",
        cause: "Credentials are missing, wrong or at their end, or lack a permission.",
        effect: "Nothing was written there.",
        action: "Give the process the permission to read, write and list below the prefix. Where temporary credentials have ended, get new ones, and give those of a log to `log start` again."
    }
    ObjectNotFound = 1203 {
        title: "The storage or an object in it does not exist",
        cause: "The path is wrong, not mounted, or the object was removed.",
        effect: "Nothing was read or written.",
        action: "Check the URL; mount the storage."
    }
    ObjectExists = 1204 {
        title: "An object exists already",
        cause: "Another process has written the same name.",
        effect: "Nothing was overwritten.",
        action: "Make sure that only one process writes to the archive."
    }
    StorageFull = 1205 {
        title: "The storage is full",
        cause: "No space or no quota is left.",
        effect: "The checkpoint stays until there is room; nothing that was reported is lost.",
        action: "Make room; a running sidecar goes on by itself."
    }
    NoExclusiveWrites = 1206 {
        title: "The storage does not keep two writers apart",
        cause: "It was asked to write an object only if there is none, and replaced the one that was there: it ignores `If-None-Match`.",
        effect: "Nothing was changed. Two tasks that begin in the same place would not notice each other, and their logs would mix.",
        action: "Use a storage that knows conditional writes; or make sure that no other task ever gets this URL, and give `--single-writer`."
    }
    ObjectArchived = 1207 {
        title: "An object is in an archive tier",
        cause: "A life-cycle rule or the storage class has moved the object to Glacier, Deep Archive or Azure's Archive, where it exists and nobody can read it.",
        effect: "The data is whole. A verb that needs the object did not do its work; a running log goes on.",
        action: "Bring the objects of the archive back, which takes hours: `aws s3api restore-object`, or `az storage blob set-tier --tier Hot`. Keep `backupmeta` and the folder `tikv-pitr/` out of the rule, and the rest for as long as it may have to be restored at once."
    }
    ArchivingStorageClass = 1208 {
        title: "The storage class is an archive tier",
        cause: "`storage-class` or `access-tier` puts each object where it can be read only after it was brought back, hours later.",
        effect: "Nothing was changed. The log could not go on after a restart, and nothing could be restored at once.",
        action: "Give a class that can be read, such as `STANDARD_IA` or `GLACIER_IR`, `Cool` or `Cold` on Azure; let a life-cycle rule move old log files later."
    }
    OverwriteForbidden = 1209 {
        title: "The storage does not let objects be replaced or deleted",
        cause: "A retention policy, a hold or a missing permission forbids it, and each flush replaces the checkpoint of its store. Google Cloud Storage asks for the permission to delete.",
        effect: "No log can be written there. The checkpoint of one that runs stays where it is; its log files are written.",
        action: "Remove the retention policy, and protect the bucket by soft delete or versions instead; or log into another one."
    }
    TaskExists = 1301 {
        title: "A task is already registered",
        cause: "A task has that name, logs keys of the same ranges, or writes into the same storage.",
        effect: "Nothing was changed.",
        action: "Use the task that is there (`tikv-pitr log list`), stop it first, or give this one other ranges and a storage of its own."
    }
    TaskNotFound = 1302 {
        title: "No such task",
        cause: "The name is wrong, or the task was stopped.",
        effect: "Nothing was changed.",
        action: "`tikv-pitr log list` shows what is registered."
    }
    BadTaskName = 1303 {
        title: "The name of the task is not usable",
        cause: "A name must not be empty and not contain `/` or NUL: it is part of a key in PD.",
        effect: "Nothing was changed.",
        action: "Give another name."
    }
    RegistryDamaged = 1304 {
        title: "A value in PD is not what it must be",
        cause: "Something else wrote to the keys of the task, or they are damaged.",
        effect: "The archive is not touched.",
        action: "Stop the task and start it again with the same storage."
    }
    RegistryContended = 1305 {
        title: "Others change the task at the same time",
        cause: "The keys of the task changed between each read and write.",
        effect: "Nothing was changed.",
        action: "Try again."
    }
    AlreadyPaused = 1306 {
        title: "The task was paused by somebody else at the same time",
        cause: "The coordinator paused the task after a failure while `log pause` was at work. Versions before this one report a task that is paused already in this way.",
        effect: "The task is paused, and may be resumed by the coordinator.",
        action: "Give `log pause` again, so that the task stays paused."
    }
    NotPaused = 1307 {
        title: "The task was resumed by somebody else at the same time",
        cause: "The coordinator or another person resumed the task while `log pause` was at work. Versions before this one report a task that is not paused in this way.",
        effect: "The task runs.",
        action: "Give `log pause` again."
    }
    ImportRunning = 1308 {
        title: "An import or a restore is running",
        cause: "A tool has registered itself below `/tidb/brie/import`: another `restore point`, BR or TiDB Lightning. What it ingests is in no log, and two restores into one cluster would mix.",
        effect: "Nothing was changed.",
        action: "Wait for its end. One that was killed is forgotten after 3 minutes."
    }
    OtherRanges = 1309 {
        title: "The archive was begun with other key ranges",
        cause: "A log that is continued must cover what it covered from its begin on.",
        effect: "Nothing was changed.",
        action: "Give the same ranges, or another storage."
    }
    HistoryGone = 1310 {
        title: "GC removed history that the log needs",
        cause: "The GC safepoint passed the checkpoint: the sidecar was away for longer than its safepoints live, or a client moves GC past all of them.",
        effect: "The archive can be restored up to its checkpoint and no further; a log from there on would have a hole.",
        action: "Stop the task, start a new one into an empty storage, without `--start-ts` and with `--with-base`. Keep the old archive for times up to its checkpoint. If a copy of this cluster wrote there, end the copy; `log stop`, then `log start --take-over` takes out what it wrote. If another tool logged this very cluster there, `log start --same-history` continues it. A running log continues by itself after the gap, a paused one with `log resume --accept-gap`."
    }
    LagOverLimit = 1311 {
        title: "The lag is over the limit",
        cause: "The archive is further behind the cluster than was allowed; `tikv-pitr status` names what holds it.",
        effect: "What was committed after the checkpoint would be lost with the cluster.",
        action: "Mend what `tikv-pitr status` names."
    }
    TaskWithoutRanges = 1312 {
        title: "The task has no key ranges",
        cause: "The range keys in PD are missing, so that nothing to wait for would look like everything being done.",
        effect: "Nothing is tailed; the checkpoint stays.",
        action: "Stop the task and start it again."
    }
    EncryptionUnsupported = 1313 {
        title: "The task asks for an encrypted log",
        cause: "This version cannot encrypt.",
        effect: "Nothing is written: it would be readable; the checkpoint stays.",
        action: "Start the task without encryption."
    }
    TaskReplaced = 1314 {
        title: "The task was stopped or registered anew meanwhile",
        cause: "Somebody changed the registration while the sidecar was loading it.",
        effect: "Nothing is written; the task list is read again.",
        action: "None: it mends itself."
    }
    KeysNotCaptured = 1315 {
        title: "The ranges hold keys that a change stream loses",
        cause: "There are keys that begin with `r`. TiKV takes such keys for RawKV and leaves their transactions out of change streams. Keys of a JuiceFS volume begin with the path of its metadata URL (`tikv://PD:2379/reports`); the name of the volume does not matter.",
        effect: "Nothing was changed; changes of those keys would be missing from the log.",
        action: "Let TiKV write the log itself, which loses none of them: `log start --source builtin`, and one `tikv-pitr serve` with `source = \"builtin\"`. Or move a JuiceFS volume to a path with another first letter (`juicefs dump`, then `juicefs load`). Or leave the keys out with `--range` or `--prefix`, or without a log with `--allow-r`."
    }
    FlushesTooRare = 1316 {
        title: "Flushes are too rare for the history that GC leaves",
        cause: "The keys look like those of a JuiceFS volume and PD has no GC states, so that clients of JuiceFS move GC past what holds it; `log-backup.max-flush-interval` is more than a quarter of the history that GC has left.",
        effect: "Nothing is tailed; a task that runs keeps its checkpoint, and one that `log start` was asked for is not registered.",
        action: "Lower `log-backup.max-flush-interval`, or raise `gc-interval` of every JuiceFS mount; a sidecar tries again by itself, `log start --source builtin` does not."
    }
    ShortRawKeys = 1317 {
        title: "RawKV keys that end a TiKV while its changes are tailed",
        cause: "The regions of the task hold RawKV keys shorter than 8 bytes. TiKV cuts 8 bytes off the key of each write in a region that a change stream or its own log backup covers, and panics where there are fewer.",
        effect: "Nothing was changed. With a running log, one write to such a key would end the TiKV that leads its region.",
        action: "Keep RawKV data in a cluster of its own, or give ranges whose regions hold none of it; `--allow-raw-keys` starts all the same, for keys that are never written again."
    }
    NotProtected = 1318 {
        title: "What is written now is not protected",
        cause: "No log is started, no sidecar runs for a store, or a task is paused, fails or lags by more than 10 minutes.",
        effect: "What was committed after the checkpoint would be lost with the cluster. While GC is held, it is read again once the reason is gone.",
        action: "Mend what the first line of `tikv-pitr status` names."
    }
    RestoredSince = 1319 {
        title: "The cluster was restored into after the archive was begun",
        cause: "What a restore ingests is in no log, so the archive would lack it without a sign.",
        effect: "Nothing was changed.",
        action: "Give another storage, and `--with-base`."
    }
    NoBackupMeta = 1401 {
        title: "The archive has no `backupmeta`",
        cause: "The storage is not mounted, the URL is wrong, the object was lost, or the task was not begun by `log start`.",
        effect: "Nothing is written there.",
        action: "Mount the storage or correct the URL. Bring a lost `backupmeta` back from a copy or an older version of the bucket; `log stop`, then `log start` into the same storage writes it anew if sidecars wrote the log. `tikv-pitr verify data` can still check what is there."
    }
    NoCheckpoint = 1402 {
        title: "The archive has no checkpoint yet",
        cause: "No flush was published since the log began.",
        effect: "Nothing can be restored from it yet.",
        action: "Wait for the next flush, which comes within `log-backup.max-flush-interval` (3 minutes unless set); `tikv-pitr log status` shows it."
    }
    NotALog = 1403 {
        title: "The storage does not hold a log backup",
        cause: "Its `backupmeta` is that of a snapshot backup, or larger than one of a log can be.",
        effect: "Nothing was written.",
        action: "Give the storage of the log."
    }
    UnknownLog = 1404 {
        title: "The storage holds log files of an unknown task",
        cause: "`backupmeta` is missing, and `tikv-pitr/` does not tell either whose files these are.",
        effect: "Nothing was changed.",
        action: "Give an empty storage, or bring `backupmeta` back from a copy."
    }
    OtherClustersArchive = 1405 {
        title: "The archive belongs to another cluster",
        cause: "The cluster id in `backupmeta` differs from PD's.",
        effect: "Nothing was written.",
        action: "Give each cluster a storage of its own."
    }
    ArchiveClaimed = 1406 {
        title: "Another task has just claimed the storage",
        cause: "Two starts ran at the same time.",
        effect: "Nothing was changed.",
        action: "Give another storage."
    }
    ArchiveDamaged = 1407 {
        title: "The archive is damaged",
        cause: "The bytes of an object differ from what its metadata says, or it is missing.",
        effect: "A restore that needs the object fails. Partitions that do not need it may already be written.",
        action: "Bring the object back from a copy, or restore to a time before it was written; `tikv-pitr verify data` lists all damage."
    }
    UnsupportedArchive = 1408 {
        title: "The archive holds what this version cannot read",
        cause: "It is encrypted and no key was given. Or another tool took records that are needed out of the log without saying where it put them, or changed the archive in a way that this version does not know.",
        effect: "Nothing was written.",
        action: "Give the key of an encrypted log, as `br` takes it: `--log.crypter.method` with `--log.crypter.key-file`, or `--master-key local:///FILE`. Where records were taken out, choose a time for which they are not needed, or restore with `br`. Do not delete the migration that is named: no record comes back, and `br` could not restore them any more either."
    }
    KeyNotInLog = 1409 {
        title: "The log has no record of the key",
        cause: "The key was not changed in the time that was asked for, lies outside of the ranges of the task, or is written in another form than the one that was given.",
        effect: "A restore from this archive changes nothing of the key in that time.",
        action: "Check the form of the key (raw text, `hex:`, `encoded:`) and the times; a value older than the log is in no record of it. If the key was changed in that time all the same, the archive lacks the change: start a new log into an empty storage, with `--with-base`."
    }
    UnreferencedLog = 1410 {
        title: "No meta refers to the log object",
        cause: "A flush ended before it wrote its meta, and its records were written again under another name.",
        effect: "None: a restore does not read the object, and no checkpoint counts on it.",
        action: "Leave it; `tikv-pitr verify data` lists all such objects."
    }
    OpaqueObject = 1411 {
        title: "The object has no form that can be shown",
        cause: "It is none of the objects of a log archive: another tool or a person put it there.",
        effect: "None: nothing reads it.",
        action: "`tikv-pitr archive ls` lists what is in the archive."
    }
    HistoryForked = 1412 {
        title: "The archive holds another history of the cluster",
        cause: "The archive reaches further than the log of this cluster ever did: the disks of PD and TiKV were set back to an older copy, or this is a copy of a cluster that still writes there.",
        effect: "Nothing is written into the archive any more: it would mix rows that were given up with those that are written now. It can be restored up to its checkpoint.",
        action: "Stop the task, start a new one into an empty storage, without `--start-ts` and with `--with-base`. Keep the old archive for times up to its checkpoint. If a copy of this cluster wrote there, end the copy; `log stop`, then `log start --take-over` takes out what it wrote. If another tool logged this very cluster there, `log start --same-history` goes on."
    }
    ArchiveHeld = 1413 {
        title: "Another cluster writes into the archive",
        cause: "The claim on the archive is that of a cluster with the same id and another PD: this is a copy of it, or all addresses of PD have changed. Or those who renewed the claim have died at the same moment, which is known after 2 minutes.",
        effect: "Nothing is written there. Changes are still read, and nothing is lost as long as GC is held.",
        action: "Wait, if the claim is that of this PD. Give a copy a storage of its own: `log stop`, then `log start`. If this is the same cluster at new addresses, or if a copy of it wrote there and has ended, `log stop`, then `log start --take-over`: what the copy wrote is moved to `tikv-pitr/moved-out/`."
    }
    ArchiveIncomplete = 1414 {
        title: "Changes are missing from the archive",
        cause: "Objects were deleted (by hand, or by a life-cycle rule of the bucket), a copy or a replica is not complete, or a flush was lost.",
        effect: "A restore would bring back wrong data.",
        action: "Bring the objects back from a copy or an older version of the bucket; or restore to a time before the first gap, which `tikv-pitr gaps` names. `restore point --accept-gaps` restores what is there. The log itself goes on, and from the next snapshot on everything can be restored: give the same `log start` again, with `--with-base`."
    }
    TruncationRunning = 1415 {
        title: "The archive is being truncated",
        cause: "`log truncate`, ours or BR's, is at work, or was cut off on another machine: an object whose name begins with `truncating.lock` says so. Or it removed objects while another command read them.",
        effect: "Nothing was removed.",
        action: "Wait for its end, and give the same command again. Our own lock expires 15 minutes after its machine was lost. One of `br` may have no end: delete it if no truncation runs any more."
    }
    KeyHadNoValue = 1416 {
        title: "The key had no value",
        cause: "It was deleted or not written yet at that moment, or it is written in another form than the one that was given.",
        effect: "None: this is what a restore to that moment would show.",
        action: "`tikv-pitr history KEY` lists all values that the key had. Check the form of the key (raw text, `hex:`, `encoded:`)."
    }
    OutsideWindow = 1501 {
        title: "The time lies outside of what the archive covers",
        cause: "It is before the begin of the log or after its checkpoint.",
        effect: "Nothing was written.",
        action: "Choose a time inside of the window that `tikv-pitr log metadata` shows."
    }
    NotProvenEmpty = 1502 {
        title: "The log alone may not be everything",
        cause: "The log holds what changed since it began, and nothing proves that the ranges were empty then.",
        effect: "Nothing was written.",
        action: "Give a time after a snapshot that the archive holds (`log start --with-base` takes one), or one that lies elsewhere: `--base URL`. With `--log-only` the changes alone are restored, and older data stays missing."
    }
    TargetIsSource = 1503 {
        title: "The target is the cluster that the archive was taken from",
        cause: "The cluster ids are equal.",
        effect: "Nothing was written.",
        action: "Restore into a new cluster."
    }
    TargetClockBehind = 1504 {
        title: "The target's clock is behind the restored time",
        cause: "Records from the future of a cluster are hidden from its readers and can abort TiKV.",
        effect: "Nothing was written.",
        action: "Correct the clock of the target's PD, or raise its TSO."
    }
    TargetNotEmpty = 1505 {
        title: "The target is not empty",
        cause: "There is data of somebody else in the ranges to restore, a full copy that was restored before the log, or what is left of a former life: deletes and locks that no read shows, and that would hide what is restored.",
        effect: "Nothing was written.",
        action: "Restore into a new, empty cluster. A snapshot that belongs to the log is not restored before: `--base URL` brings both."
    }
    RestoredInPart = 1506 {
        title: "The restore ended in the middle",
        cause: "The target, the network or the storage failed after the first write, or the target's PD forgot the restore, so that others may have come.",
        effect: "The target may hold a part of the data: do not use it.",
        action: "Give the same command again, which resumes the restore. `tikv-pitr restore status` shows how far it is."
    }
    TargetDiffers = 1507 {
        title: "The target does not show what the archive holds",
        cause: "Somebody writes to it, or something is broken.",
        effect: "Do not use the target.",
        action: "Restore again into a new, empty cluster; make sure that nobody writes to it."
    }
    ProofNotMade = 1508 {
        title: "Restored, but not proven",
        cause: "The target could not be read after the last write.",
        effect: "The record digests agree; what a reader sees was not compared.",
        action: "Run `tikv-pitr verify scan` on the target and on the source and compare."
    }
    BadTempDir = 1509 {
        title: "The directory for temporary files is not usable",
        cause: "It does not exist, is not writable, is full, or has less room than the restore needs.",
        effect: "Nothing was written to the target.",
        action: "Make room there, or give a directory on a larger disk with `--temp-dir`."
    }
    TooLittleMemory = 1510 {
        title: "The memory is too little for the restore",
        cause: "`--memory` is below what one sort run and one request need, or a quarter of it is below the list of all slices that are to be read (some 300 bytes each).",
        effect: "Nothing was written to the target.",
        action: "Give more with `--memory`, or restore to an earlier time."
    }
    TargetIsLogged = 1511 {
        title: "A log covers the target",
        cause: "A log backup task is registered for keys that are to be restored. TiKV's change stream leaves out what a restore ingests, so the log would lack it without a sign.",
        effect: "Nothing was written.",
        action: "Restore into a new cluster, or end the log (`tikv-pitr log stop`). Begin one after the restore, into another storage, with `--with-base`."
    }
    RestoredAroundGaps = 1512 {
        title: "Restored, but changes are missing from the archive",
        cause: "`--accept-gaps` was given, and the archive has gaps. Or a range was deleted, files were ingested or the schema of TiDB changed since the last snapshot, which no log contains.",
        effect: "The target holds what the archive holds. Keys in a gap may have old values, or be missing.",
        action: "Compare the data of the gaps, which `tikv-pitr gaps` lists, with another source before the target is used."
    }
    NothingToAbort = 1513 {
        title: "There is no restored volume under this name",
        cause: "`--abort` removes what `restore point --volume … --as …` brought back. Nothing was restored to this name, or another volume was formatted there since.",
        effect: "Nothing was removed.",
        action: "Look at the name with `tikv-pitr volumes`. Never run `juicefs destroy` on a restored copy: it deletes the files of the living volume, with which the copy shares the bucket."
    }
    OtherRestoreBegun = 1514 {
        title: "Another restore was interrupted",
        cause: "The target, or the name that a volume gets, has a part of a restore from another archive, of another moment, or by another version.",
        effect: "Nothing was written.",
        action: "Give the command that was interrupted again, which resumes it. Or give it up: `tikv-pitr restore abort --yes`, and for a volume `restore point --volume NAME --abort --yes`."
    }
    VolumeReplaced = 1515 {
        title: "A JuiceFS volume was destroyed in the time that would be restored",
        cause: "`juicefs destroy` removes a volume past the log. Another one was formatted under the same path since, and its log begins among the files of the old one.",
        effect: "Nothing was written: files of both would come back mixed.",
        action: "Restore to a time before the volume was destroyed, or begin with a snapshot that was taken after the new one was formatted (`--base`). `--accept-destroyed` restores both, mixed."
    }
    StagingInTheWay = 1516 {
        title: "The staging storage holds something else",
        cause: "`--staging` names the archive that is restored, a folder in it or around it, or a storage in which a log or a backup lies.",
        effect: "Nothing was written.",
        action: "Give a bucket or a folder of its own, beside the archive."
    }
    StagingNotRead = 1517 {
        title: "A store cannot read the staging storage",
        cause: "`--staging` names a directory of this machine that the store's machine does not share, an endpoint that the store cannot reach, or keys with which it may not read.",
        effect: "Nothing was written into the target.",
        action: "Give a storage that each store of the target reaches by the same URL, with the keys in it; or leave out `--staging`: then the files are sent to the stores."
    }
    RestoredVolumeInUse = 1518 {
        title: "The restored volume is in use",
        cause: "`--abort` removes a volume that `restore point --volume` brought back. Clients have it mounted, or somebody wrote to it since it was restored.",
        effect: "Nothing was removed.",
        action: "Unmount the volume everywhere. `--discard-changes` removes it with what was written since."
    }
    VolumeNotInArchive = 1519 {
        title: "The archive does not have the volume",
        cause: "`--volume` names a JuiceFS volume by the path in its metadata URL, not by the name that `juicefs format` got. The archive has none at this path, or not at that moment.",
        effect: "Nothing was written.",
        action: "Give one of the volumes that the message names, or a moment at which the volume was there."
    }
    NothingToRestore = 1520 {
        title: "There is nothing to restore",
        cause: "The archive holds no data at that moment: nothing was written by then, or the snapshot was taken of an empty cluster or of keys that do not exist.",
        effect: "Nothing was written.",
        action: "Restore to a later moment. `tikv-pitr archive stat` shows what a log holds, and from when."
    }
    NoUnfinishedRestore = 1521 {
        title: "There is no restore to look at",
        cause: "`restore status` and `restore abort` are about a restore of the whole cluster that runs or was interrupted. There is none, or it has written everything.",
        effect: "None.",
        action: "For one JuiceFS volume, use `restore point --volume NAME --abort`."
    }
    RestoreAborted = 1522 {
        title: "The restore was given up",
        cause: "Somebody ran `tikv-pitr restore abort --yes` for this cluster.",
        effect: "The target may hold a part of the data: do not use it.",
        action: "Restore into a new, empty cluster."
    }
    BadTargetDirectory = 1523 {
        title: "The target directory cannot be used",
        cause: "`--to rocksdb:DIR` names a directory that is not empty, that cannot be written, or in which another restore was interrupted.",
        effect: "Nothing was restored.",
        action: "Give a new directory."
    }
    TargetFull = 1524 {
        title: "The target has no room for the data",
        cause: "A store of the target has less free space than its share of what is restored, by PD's count.",
        effect: "Nothing was written into the target.",
        action: "Free space on the stores, or add stores. `restore point --dry-run -u PD` shows how much each of them needs."
    }
    ClusterDiffers = 1525 {
        title: "The cluster does not show what its archive holds",
        cause: "A record is missing from the log or damaged there. Or something changed the cluster past the log: a restore, an import, `juicefs destroy`, a disk.",
        effect: "A restore to this moment brings back what the archive holds, not what the cluster showed.",
        action: "Look at the keys that are named: `tikv-pitr history KEY` shows what the archive has of them. If the cluster is right, run `tikv-pitr snapshot create`: restores then begin with a new snapshot."
    }
    UnknownBucket = 1526 {
        title: "The bucket of the volume cannot be opened",
        cause: "The settings of the JuiceFS volume name a storage of a kind that is not known here, or in another form.",
        effect: "Nothing is known of the contents of its files.",
        action: "Say where the bucket is, with `--bucket`."
    }
    ContentsMissing = 1527 {
        title: "Contents of files are missing",
        cause: "Their objects were deleted from the bucket: JuiceFS does that once the trash is emptied, or when it rewrites a file.",
        effect: "The metadata of these files can be restored, and reading them ends with `input/output error`.",
        action: "`tikv-pitr volumes undelete` shows again what is hidden. Choose another moment for the others, or bring the objects back from a copy of the bucket."
    }
    ContentsNotKept = 1528 {
        title: "The bucket does not keep what is deleted",
        cause: "Versioning is off, or was suspended: whatever is deleted there now is gone.",
        effect: "Nothing was changed.",
        action: "Turn versioning on, and repeat the command."
    }
    TidbNotVerified = 1529 {
        title: "Restored, but TiDB may be wrong on this data",
        cause: "The schema of TiDB changed after the snapshot, or a DDL job was open at the restored time.",
        effect: "The target holds what the archive holds. An index may be empty, and TiDB continues an open job when it starts.",
        action: "Restore into a new cluster, to a time before the statement was issued or after the next snapshot; or restore with `br`."
    }
    FilesInTheWay = 1530 {
        title: "Other files are in the way of a recovery",
        cause: "The destination has other files under the same names, or another recovery into it has not ended.",
        effect: "These files were not changed.",
        action: "Repeat the command with `--overwrite`, or choose another destination."
    }
    RecoveredInPart = 1531 {
        title: "Some files were not recovered",
        cause: "JuiceFS could not read them, or they could not be written to the destination.",
        effect: "The files that were copied are complete.",
        action: "Remove the cause and repeat the command, which continues where it stopped."
    }
    JuicefsFailed = 1532 {
        title: "The program juicefs does not start",
        cause: "`volumes recover` reads the contents of files with `juicefs webdav`. The program was not found, or it could not open the volume.",
        effect: "No file was copied.",
        action: "Install JuiceFS, or name the program with `--juicefs`. It needs the same environment as a mount of the volume."
    }
    AdminAddressTaken = 1601 {
        title: "The admin address is in use",
        cause: "Another process, perhaps another sidecar, listens there.",
        effect: "Nothing was started.",
        action: "Choose another `status-addr`, or end the sidecar that already runs here."
    }
    AdminAddressDenied = 1602 {
        title: "The admin address may not be used",
        cause: "The system does not let this user listen there.",
        effect: "Nothing was started.",
        action: "Choose a port above 1023, or give the permission."
    }
    AdminAddressUnusable = 1603 {
        title: "The admin address cannot be listened on",
        cause: "The address does not belong to this machine.",
        effect: "Nothing was started.",
        action: "Correct `status-addr`."
    }
    LastFlushFailed = 1604 {
        title: "Stopped, but the last flush did not become durable",
        cause: "The storage or PD failed while the sidecar was leaving.",
        effect: "Nothing is lost: the next start reads on from the checkpoint.",
        action: "See the message and the log for the reason; start again once the storage and PD work."
    }
    ChangeStreamEnded = 1605 {
        title: "The change stream ended",
        cause: "The store closed it, went away, or the reader could not go on.",
        effect: "The checkpoint stays; the changes are read again from it.",
        action: "None if it passes: a new session begins by itself. Otherwise see the message."
    }
    RowRefused = 1606 {
        title: "A row of the change stream was refused",
        cause: "It is not what the protocol allows.",
        effect: "The checkpoint stays; the region is read again from it.",
        action: "None if it passes. If it repeats, report it with the message."
    }
    ReadTooLate = 1607 {
        title: "A range was read from too late",
        cause: "A subscription began above the durable frontier.",
        effect: "Its checkpoint stays; everything is read again from it.",
        action: "None if it passes. If it repeats, report it with the message."
    }
    StoreTaken = 1608 {
        title: "Another sidecar serves the store",
        cause: "Two sidecars run with one store id, or this one was stopped for longer than its lease in PD's etcd and another one took over.",
        effect: "None: the other one captures the store; this one published nothing since.",
        action: "Run one sidecar for each store. The message names the other's address; end one of the two."
    }
    TikvDoesNotFlush = 1609 {
        title: "A TiKV does not write its log to the storage",
        cause: "With `source = \"builtin\"` TiKV writes the log itself, and its flushes fail or do not end.",
        effect: "Nothing is lost yet: TiKV keeps the changes, and GC is held. The archive does not reach further.",
        action: "See the log of that TiKV (`log backup`, `flush`). It must reach the storage with the credentials of the task, and have room in `log-backup.temp-path`."
    }
    CannotListen = 1610 {
        title: "The address cannot be listened on",
        cause: "Another process listens there, the system does not allow it, or the address does not belong to this machine.",
        effect: "Nothing was started.",
        action: "Choose another address with `--listen`; `127.0.0.1:0` takes a free port."
    }
    SnapshotInTheWay = 1701 {
        title: "The storage is not free for a snapshot",
        cause: "It holds a finished backup, a log, or a snapshot of other keys that was begun.",
        effect: "Nothing was changed.",
        action: "Give an empty storage or folder for each snapshot. To go on with one that was not finished, give the same keys."
    }
    SnapshotNotTaken = 1702 {
        title: "The snapshot could not be finished",
        cause: "A store cannot write into the storage, does not answer, or a transaction holds a lock for very long.",
        effect: "No `backupmeta` was written, so nobody takes it for a snapshot.",
        action: "Mend what the message names, and give the same command again: it goes on from there."
    }
    NotASnapshot = 1703 {
        title: "What lies there is no snapshot of transactional data",
        cause: "The storage holds a log, a backup of tables or of raw keys, or one that is encrypted.",
        effect: "Nothing was written.",
        action: "Give the storage of a `tikv-pitr backup txn` or a `br backup txn`."
    }
    LogNotProven = 1704 {
        title: "The log does not prove that it has every change",
        cause: "A part of the log has neither a seal nor the proof of a sidecar, or the cluster was changed past the log. A snapshot that is made of such a log would pass for a full copy of the cluster, and hide what is missing.",
        effect: "No snapshot was made.",
        action: "Take one of the cluster: `tikv-pitr snapshot create`."
    }
    Internal = 1900 {
        title: "A fault of ours",
        cause: "Something happened that must not happen.",
        effect: "The verb did not do its work; nothing was reported as done.",
        action: "Report it with the message and the log."
    }
    NotReady = 1901 {
        title: "Something is not ready",
        cause: "A part that the work needs failed in a way that may pass.",
        effect: "Nothing was reported as done; a running sidecar keeps its checkpoint.",
        action: "Try again."
    }
    TooFewFiles = 1902 {
        title: "The process may not open more files",
        cause: "Connections and files count alike, and the limit that the process was started with is used up; or that of the whole machine.",
        effect: "What could not be opened was not done; nothing was reported as done.",
        action: "Raise the limit: `ulimit -n 65536` in the shell that starts the process, `LimitNOFILE=65536` in its systemd unit, `--ulimit nofile=65536` for `docker run`."
    }
}

impl Code {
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
         Made from `crates/operations/src/codes.rs`; a test keeps both equal. `tikv-pitr explain CODE` prints\n\
         the same page.\n",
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
            } else if !path.ends_with("codes.rs") {
                let text = fs::read_to_string(&path).unwrap();
                found.push_str(text.split("#[cfg(test)]\nmod tests").next().unwrap());
            }
        }
    }

    #[test]
    fn every_code_of_the_table_is_used_by_some_failure() {
        let mut text = String::new();
        for dir in ["src", "../juicefs/src", "../../sidecar/src"] {
            sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir), &mut text);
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
