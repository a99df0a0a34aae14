//! A Helm chart, made of the manifests of [`crate::install`]. Where an installation chooses something, the manifests get a word that is
//! replaced by an expression of Helm once they are text.

use std::collections::BTreeMap;
use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use crate::install::{self, Settings};

/// Words in manifests, and what Helm finds there instead.
const CHOICES: [(&str, &str); 7] = [
    ("HELM-NAMESPACE", "{{ .Release.Namespace }}"),
    (
        "HELM-IMAGE",
        r#"{{ required "set image to that of your registry" .Values.image }}"#,
    ),
    ("HELM-REPLICAS", "{{ .Values.replicas }}"),
    (
        "HELM-ACCOUNT-ANNOTATIONS",
        "{{ toJson .Values.serviceAccountAnnotations }}",
    ),
    ("HELM-RESOURCES", "{{ toJson .Values.resources }}"),
    ("HELM-NODE-SELECTOR", "{{ toJson .Values.nodeSelector }}"),
    ("HELM-TOLERATIONS", "{{ toJson .Values.tolerations }}"),
];

/// Why no chart was written.
#[derive(Debug, thiserror::Error)]
pub enum ChartError {
    /// Nobody takes it.
    #[error(transparent)]
    Write(#[from] io::Error),
    /// A manifest has no form as YAML.
    #[error("a manifest cannot be written as YAML: {0}")]
    Yaml(#[from] serde_saphyr::SerializeError),
}

/// Writes the chart as `helm install` takes it: a compressed tar archive.
pub fn write(to: impl Write) -> Result<(), ChartError> {
    let mut archive = tar::Builder::new(GzEncoder::new(to, Compression::default()));
    for (name, text) in files()? {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, format!("tikv-pitr/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.flush()?;
    Ok(())
}

/// The files of the chart, by their names in it.
pub fn files() -> Result<BTreeMap<&'static str, String>, ChartError> {
    let settings = Settings {
        replicas: json!("HELM-REPLICAS"),
        account_annotations: json!("HELM-ACCOUNT-ANNOTATIONS"),
        resources: json!("HELM-RESOURCES"),
        node_selector: json!("HELM-NODE-SELECTOR"),
        tolerations: json!("HELM-TOLERATIONS"),
        ..Settings::new("HELM-NAMESPACE", "HELM-IMAGE")
    };
    let mut definitions = install::definitions();
    for definition in &mut definitions {
        // Without it, `helm uninstall` would delete all protected clusters with the operator.
        definition["metadata"]["annotations"] = json!({"helm.sh/resource-policy": "keep"});
    }
    let usual = Settings::new("", "");
    Ok(BTreeMap::from([
        (
            "Chart.yaml",
            CHART.replace("VERSION", env!("CARGO_PKG_VERSION")),
        ),
        (
            "values.yaml",
            VALUES.replace("RESOURCES", &usual.resources.to_string()),
        ),
        (
            "templates/definitions.yaml",
            only_if("definitions", &template(&definitions)?),
        ),
        // Outside of `templates`, because both contain `{{ … }}` for Prometheus and Grafana.
        ("files/alerts.yml", ALERTS.to_owned()),
        ("files/dashboard.json", DASHBOARD.to_owned()),
        ("templates/monitoring.yaml", MONITORING.to_owned()),
        ("templates/operator.yaml", template(&settings.operator())?),
        (
            "templates/volumes.yaml",
            only_if("volumes", &template(&settings.volume_permissions())?),
        ),
    ]))
}

/// One YAML document for each manifest.
fn template(manifests: &[Value]) -> Result<String, ChartError> {
    let mut text = String::new();
    for manifest in manifests {
        text += "---\n";
        text += &serde_saphyr::to_string(manifest)?;
    }
    // A namespace may look like a number.
    text = text.replace(": HELM-NAMESPACE\n", ": \"HELM-NAMESPACE\"\n");
    for (word, expression) in CHOICES {
        text = text.replace(word, expression);
    }
    Ok(text)
}

fn only_if(value: &str, text: &str) -> String {
    format!("{{{{- if .Values.{value} }}}}\n{text}{{{{- end }}}}\n")
}

const ALERTS: &str = include_str!("../../../deploy/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../deploy/monitoring/dashboard.json");
const MONITORING: &str = include_str!("chart_monitoring.yaml");

const CHART: &str = "\
apiVersion: v2
name: tikv-pitr
description: Point-in-time recovery for TiKV clusters
type: application
version: VERSION
appVersion: VERSION
kubeVersion: \">=1.31.0-0\"
";

const VALUES: &str = "\
# Image of the operator and of the pods that it creates.
image: \"\"
# Allow the operator to create PersistentVolumes for past states of JuiceFS volumes. Requires a ClusterRole.
volumes: false
# Install the CustomResourceDefinitions. Disable this for all but one release in a Kubernetes cluster.
definitions: true
# One replica is active; the others are on standby.
replicas: 1
# For clouds that grant permissions to service accounts.
serviceAccountAnnotations: {}
resources: RESOURCES
nodeSelector: {}
tolerations: []
# For the Prometheus Operator: scrape the operator and the pods that it creates.
podMonitor: false
# The tlsConfig with which Prometheus scrapes the pods of clusters that have a tlsSecret.
podMonitorTls: {}
# The alerting rules. They cover all namespaces, so enable this for one release only.
prometheusRule: false
# Labels by which your Prometheus selects PodMonitors and PrometheusRules.
monitoringLabels: {}
# A ConfigMap with the dashboard, and the labels by which the sidecar of Grafana finds it.
dashboard: false
dashboardLabels: {grafana_dashboard: \"1\"}
";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_choice_has_its_place_and_nothing_else_is_a_template() {
        let files = files().unwrap();
        let text: String = files.values().map(String::as_str).collect();
        for (word, expression) in CHOICES {
            assert!(text.contains(expression), "{expression} is not used");
            assert!(!text.contains(word));
        }
        let definitions = &files["templates/definitions.yaml"];
        // One for the condition at the begin, and one at the end.
        assert_eq!(definitions.matches("{{").count(), 2);
    }

    #[test]
    fn the_archive_has_all_files_in_one_folder() {
        let mut written = Vec::new();
        write(&mut written).unwrap();
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&written[..]));
        let entries = archive.entries().unwrap();
        let names = entries.map(|entry| entry.unwrap().path().unwrap().display().to_string());
        let names: Vec<_> = names.collect();
        assert_eq!(names.len(), files().unwrap().len());
        assert!(names.iter().all(|name| name.starts_with("tikv-pitr/")));
    }
}
