# TiDB Operator 2.0: the TiKVGroup `tikv` with a sidecar in each pod, for the Cluster `basic` with TLS and the PDGroup `pd`.
# See docs/guides/tidb-operator.md.
apiVersion: core.pingcap.com/v1alpha1
kind: TiKVGroup
metadata:
  name: tikv
spec:
  cluster:
    name: basic
  replicas: 3
  template:
    spec:
      version: v8.5.6
      volumes:
        - name: data
          mounts: [{type: data}]
          storage: 100Gi
      # For an existing group, copy everything below.
      config: |
        [log-backup]
        enable = false
      overlay:
        pod:
          metadata:
            # For the PodMonitor of the chart.
            labels:
              tikv-pitr.io/process: basic-sidecar
          spec:
            containers:
              - name: tikv-pitr
                image: REGISTRY/tikv-pitr
                command: [sh, -c]
                # A container that exits makes the pod unready, which stops an upgrade of TiKV. So the shell restarts the sidecar,
                # there are no probes, and the last flush gets 20 seconds.
                args:
                  - >-
                    stop() { kill "$child"; (sleep 20; kill -9 "$child") & wait "$child"; exit 0; };
                    trap stop TERM;
                    printf %s "$SETTINGS" >/tmp/tikv-pitr.toml;
                    while true; do
                    tikv-pitr serve --config /tmp/tikv-pitr.toml & child=$!; wait "$child";
                    sleep 10 & child=$!; wait "$child";
                    done
                env:
                  - name: POD_NAME
                    valueFrom: {fieldRef: {fieldPath: metadata.name}}
                  - name: NAMESPACE
                    valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
                  - name: SETTINGS
                    value: |
                      pd-endpoints = ["pd-pd.$(NAMESPACE):2379"]
                      store-address = "$(POD_NAME).tikv-tikv-peer.$(NAMESPACE):20160"
                      status-addr = "0.0.0.0:20190"
                      log-backup-addr = "0.0.0.0:20191"
                      storage.url = "s3://BUCKET/prod"
                      retention = "7d"
                      # Without TLS, remove this section and the mount of `ti-tls`.
                      [security]
                      ca-path = "/var/lib/tikv-tls/ca.crt"
                      cert-path = "/var/lib/tikv-tls/tls.crt"
                      key-path = "/var/lib/tikv-tls/tls.key"
                # The storage's credentials. Optional, because a missing Secret would keep the pod from becoming ready.
                envFrom:
                  - secretRef: {name: backup-keys, optional: true}
                ports:
                  - {name: pitr-status, containerPort: 20190}
                  - {name: pitr-log, containerPort: 20191}
                # Requests equal limits, so that the pod keeps its quality-of-service class.
                resources:
                  requests: {cpu: "1", memory: 1Gi}
                  limits: {cpu: "1", memory: 1Gi}
                securityContext:
                  runAsUser: 65532
                  runAsNonRoot: true
                  allowPrivilegeEscalation: false
                  readOnlyRootFilesystem: true
                  capabilities: {drop: [ALL]}
                volumeMounts:
                  - {name: ti-tls, mountPath: /var/lib/tikv-tls, readOnly: true}
                  - {name: pitr-temp, mountPath: /tmp}
            volumes:
              # No sizeLimit, because exceeding it would evict TiKV too; `temp-file-quota` limits the size.
              - name: pitr-temp
                emptyDir: {}
