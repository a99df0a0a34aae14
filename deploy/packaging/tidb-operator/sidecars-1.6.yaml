# TiDB Operator 1.6: the TidbCluster `basic`, with TLS and a sidecar in each pod of TiKV. See docs/guides/tidb-operator.md.
apiVersion: pingcap.com/v1alpha1
kind: TidbCluster
metadata:
  name: basic
spec:
  version: v8.5.6
  tlsCluster:
    enabled: true
  # TiKV then publishes a status address that other pods can reach.
  enableDynamicConfiguration: true
  configUpdateStrategy: RollingUpdate
  pd:
    baseImage: pingcap/pd
    replicas: 3
    requests: {storage: 10Gi}
    config: {}
  tikv:
    baseImage: pingcap/tikv
    replicas: 3
    requests: {storage: 100Gi}
    # For an existing cluster, copy everything below.
    config: |
      [log-backup]
      enable = false
    # For the PodMonitor of the chart.
    labels:
      tikv-pitr.io/process: basic-sidecar
    additionalContainers:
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
              pd-endpoints = ["basic-pd.$(NAMESPACE):2379"]
              store-address = "$(POD_NAME).basic-tikv-peer.$(NAMESPACE).svc:20160"
              status-addr = "0.0.0.0:20190"
              log-backup-addr = "0.0.0.0:20191"
              storage.url = "s3://BUCKET/prod"
              retention = "7d"
              # Without TLS, remove this section and the mount of `tikv-tls`.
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
          - {name: tikv-tls, mountPath: /var/lib/tikv-tls, readOnly: true}
          - {name: pitr-temp, mountPath: /tmp}
    additionalVolumes:
      # No sizeLimit, because exceeding it would evict TiKV too; `temp-file-quota` limits the size.
      - name: pitr-temp
        emptyDir: {}
