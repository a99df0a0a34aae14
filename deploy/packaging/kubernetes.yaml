# Three TiKVs, each with a sidecar; PD is at pd:2379. For an existing TiKV, copy the container `tikv-pitr`, its two
# volumes, and the ConfigMap.
apiVersion: v1
kind: ConfigMap
metadata:
  name: tikv-pitr
data:
  # POD becomes the name of the pod.
  tikv-pitr.toml: |
    pd-endpoints = ["pd:2379"]
    store-address = "POD.tikv:20160"
    status-addr = "0.0.0.0:20190"
    log-backup-addr = "0.0.0.0:20191"
    # Restore workers, for `restore point` and Restore objects. Add 768Mi to the memory of the container.
    # The port needs `[security]`, or `allow-insecure = true` behind a NetworkPolicy.
    #[restore]
    #addr = "0.0.0.0:20192"
    #advertise-addr = "POD.tikv:20192"
    #storages = ["s3://BUCKET/prod"]
  # The sidecar writes the log instead of TiKV.
  tikv.toml: |
    [log-backup]
    enable = false
---
apiVersion: v1
kind: Service
metadata:
  name: tikv
  labels:
    app: tikv
spec:
  clusterIP: None
  # Stores and sidecars find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app: tikv
  ports:
    - name: store
      port: 20160
    - name: pitr-status
      port: 20190
    - name: pitr-log
      port: 20191
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tikv
  labels:
    app: tikv
spec:
  serviceName: tikv
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: tikv
  template:
    metadata:
      labels:
        app: tikv
    spec:
      # Time for TiKV to stop.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: tikv
          image: pingcap/tikv:v8.5.6
          args:
            - --addr=0.0.0.0:20160
            - --advertise-addr=$(POD_NAME).tikv:20160
            - --status-addr=0.0.0.0:20180
            - --pd-endpoints=pd:2379
            - --data-dir=/var/lib/tikv
            - --config=/etc/tikv/tikv.toml
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - name: store
              containerPort: 20160
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/tikv
            - name: config
              mountPath: /etc/tikv
        - name: tikv-pitr
          image: tikv-pitr
          command: [sh, -c]
          # A container that exits makes the pod unready, which stops an upgrade of TiKV. So the shell restarts the sidecar,
          # there are no probes, and the last flush gets 20 seconds.
          args:
            - >-
              stop() { kill "$child"; (sleep 20; kill -9 "$child") & wait "$child"; exit 0; };
              trap stop TERM;
              sed "s/POD/$POD_NAME/" /etc/tikv-pitr/tikv-pitr.toml >/tmp/tikv-pitr.toml;
              while true; do
              tikv-pitr serve --config /tmp/tikv-pitr.toml & child=$!; wait "$child";
              sleep 10 & child=$!; wait "$child";
              done
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          # The storage's credentials. Without the Secret, the pod's identity is used.
          envFrom:
            - secretRef:
                name: tikv-pitr
                optional: true
          ports:
            - name: pitr-status
              containerPort: 20190
            - name: pitr-log
              containerPort: 20191
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            limits:
              # The coordinating sidecar of a large cluster needs more than the others.
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: config
              mountPath: /etc/tikv-pitr
              readOnly: true
            - name: temp
              mountPath: /tmp
      volumes:
        - name: config
          configMap:
            name: tikv-pitr
        # No sizeLimit, because exceeding it would evict TiKV too; `temp-file-quota` limits the size.
        - name: temp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
