use pitr_failure::{advice, command};
use pitr_proto::backup::stream_backup_task_security_config::Encryption;
use pitr_proto::backup::{MasterKeyConfig, StreamBackupTaskInfo, StreamBackupTaskSecurityConfig};
use pitr_proto::encryptionpb::{MasterKey, MasterKeyFile, master_key};

use super::*;

const URL: &str = "s3://b/p?Access_Key=A&region=r&secret-access-key=B";

fn arguments(command: &str, url: Option<&str>, flags: &[(&str, &str)]) -> KnownArguments {
    let url = url.map(|url| StorageUrl::from(url.to_owned()));
    KnownArguments::of(command, url.as_ref(), |name| {
        let found = flags.iter().find(|(flag, _)| *flag == name);
        found.map(|(_, value)| (*value).to_owned())
    })
}

fn line(arguments: &KnownArguments, command: NextCommand) -> String {
    let rendered = arguments.render(&command.into());
    rendered.trim_matches('`').replace("tikv-pitr ", "")
}

#[test]
fn only_values_with_the_same_role_are_filled_in() {
    let flags = [("pd", "a:1"), ("ca", "my ca"), ("cert", "c"), ("key", "k")];
    let cluster = "-u a:1 --ca 'my ca' --cert c --key k";
    let restore = || command!["restore point", Cluster, Archive];
    let serve = || command!["serve", Cluster, Archive];

    let of_target = arguments("restore point", Some("/log"), &flags);
    assert_eq!(
        line(&of_target, restore()),
        format!("restore point {cluster} -s /log")
    );
    assert_eq!(line(&of_target, serve()), "serve -u PD:2379 -s URL");
    let of_source = arguments("check", Some("/log"), &flags);
    assert_eq!(
        line(&of_source, restore()),
        "restore point -u PD:2379 -s /log"
    );
    assert_eq!(line(&of_source, serve()), format!("serve {cluster} -s URL"));
}

#[test]
fn a_secret_behind_a_mistyped_separator_is_not_printed() {
    for separator in [";", ",", " ", "?", "%26"] {
        for assignment in ["=", "%3D"] {
            let url = format!("s3://b/p?region=r{separator}secret-access-key{assignment}SECRET");
            let known = arguments("get", Some(&url), &[]);
            let printed = line(&known, command!["gaps", Archive]);
            assert!(!printed.contains("SECRET"), "{printed}");
        }
    }
}

#[test]
fn options_and_keys_are_carried_over_without_their_secrets() {
    let key = "aws-kms:///k?AWS_ACCESS_KEY_ID=A&REGION=r&AWS_SECRET_ACCESS_KEY=B,local:///key";
    let known = arguments("get", Some(URL), &[("master-key", key)]);
    let complete = "-s 's3://b/p?region=r' --master-key 'aws-kms:///k?REGION=r,local:///key'";
    assert_eq!(
        line(&known, command!["scan", Archive]),
        format!("scan {complete}")
    );
    assert_eq!(
        line(&known, command!["gaps", Archive]),
        "gaps -s 's3://b/p?region=r'"
    );

    let text = known.render(&advice!["run `tikv-pitr scan -s s3://b/p`"]);
    assert_eq!(text, format!("run `tikv-pitr scan {complete}`"));
    assert_eq!(known.render(&text.as_str().into()), text);
    assert_eq!(
        line(&known, command!["scan", "-s s3://b/p2"]),
        "scan -s s3://b/p2"
    );
}

#[test]
fn a_task_supplies_what_the_command_line_lacks() {
    let key = MasterKey {
        backend: Some(master_key::Backend::File(MasterKeyFile {
            path: "/key".to_owned(),
        })),
    };
    let keys = MasterKeyConfig {
        master_keys: vec![key],
        ..MasterKeyConfig::default()
    };
    let task = Task {
        name: "t".to_owned(),
        info: StreamBackupTaskInfo {
            storage: pitr_storage::backend_of_url(URL).ok(),
            security_config: Some(StreamBackupTaskSecurityConfig {
                encryption: Some(Encryption::MasterKeyConfig(keys)),
            }),
            ..StreamBackupTaskInfo::default()
        },
        ranges: Vec::new(),
        paused: false,
    };
    let mut known = arguments("status", None, &[("pd", "a:1")]);
    known.add_tasks(&[task]);

    let archive = "-s 's3://b/p?region=r'";
    assert_eq!(
        line(&known, command!["verify data", Archive]),
        format!("verify data {archive} --master-key local:///key")
    );
    assert_eq!(
        line(
            &known,
            command!["serve", Cluster, "-s s3://b/p --retention 7d"]
        ),
        format!(
            "serve -u a:1 {archive} --retention 7d --master-key local:///key {SEND_CREDENTIALS}"
        )
    );
}
