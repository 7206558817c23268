{{/*
Fails a first installation at once if its masters or workers could never start. It is a template and no hook, because
a hook's pod may lack a node as well. `helm template` sees no cluster, and checks nothing.
*/}}
{{- define "headpond.preflight" -}}
{{- if and .Release.IsInstall (ne (toString .Values.preflight) "false") -}}
{{- with (lookup "v1" "Node" "" "").items -}}
{{- $problems := list (include "headpond.nodeProblem" (list $ .)) (include "headpond.storageProblem" $) (include "headpond.podSecurityProblem" $) | compact -}}
{{- if $problems -}}
{{- fail (printf "Headpond could not start, so nothing was installed.\n- %s\nIf an autoscaler will add what is missing, set preflight=false." (join "\n- " $problems)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A Kubernetes quantity as a number, rounded down, in thousandths of its unit. */}}
{{- define "headpond.thousandths" -}}
{{- $text := toString (. | default 0) -}}
{{- $unit := regexFind "[a-zA-Z]+$" $text -}}
{{- $factors := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- mulf (trimSuffix $unit $text) (get $factors $unit | default 1) 1000 | int64 -}}
{{- end -}}

{{/* "true" if a Node has one of gpuNodeLabels. Takes (list $ NODE). */}}
{{- define "headpond.isGpuNode" -}}
{{- $labels := (last .).metadata.labels | default dict -}}
{{- $found := false -}}
{{- range (first .).Values.gpuNodeLabels -}}
{{- $parts := splitList "=" . -}}
{{- if and (hasKey $labels (first $parts)) (or (not (rest $parts)) (has (get $labels (first $parts)) (rest $parts))) -}}
{{- $found = true -}}
{{- end -}}
{{- end -}}
{{- ternary "true" "" $found -}}
{{- end -}}

{{/* Why no master may use a Node, if so. Takes (list $ NODE). Tolerations are compared by key only. */}}
{{- define "headpond.nodeObstacle" -}}
{{- $masters := (first .).Values.masters -}}
{{- $node := last . -}}
{{- $why := "" -}}
{{- range $taint := ($node.spec).taints -}}
{{- $isTolerated := eq $taint.effect "PreferNoSchedule" -}}
{{- range $masters.tolerations -}}
{{- $isTolerated = or $isTolerated (not .key) (eq .key $taint.key) -}}
{{- end -}}
{{- if not $isTolerated -}}
{{- $why = printf "with the taint %s (masters.tolerations)" $taint.key -}}
{{- end -}}
{{- end -}}
{{- range $key, $value := $masters.nodeSelector -}}
{{- if ne (get ($node.metadata.labels | default dict) $key) $value -}}
{{- $why = printf "without the label %s=%s (masters.nodeSelector)" $key $value -}}
{{- end -}}
{{- end -}}
{{- if and $masters.avoidGpuNodes (not $masters.affinity) (include "headpond.isGpuNode" .) -}}
{{- $why = "with GPUs (masters.avoidGpuNodes)" -}}
{{- end -}}
{{- $why -}}
{{- end -}}

{{/* Takes (list $ NODES). It assumes that the nodes are otherwise empty. */}}
{{- define "headpond.nodeProblem" -}}
{{- $ := first . -}}
{{- $masters := $.Values.masters -}}
{{- $replicas := int $masters.replicas -}}
{{- $isOneEach := and (eq $masters.antiAffinity "required") (not $masters.affinity) -}}
{{- $nodes := 0 -}}
{{- $room := 0 -}}
{{- $excluded := dict -}}
{{- range $node := last . -}}
{{- with include "headpond.nodeObstacle" (list $ $node) -}}
{{- $_ := set $excluded . (add1 (get $excluded . | default 0)) -}}
{{- else -}}
{{- $nodes = add1 $nodes -}}
{{- $fitting := ternary 1 $replicas $isOneEach -}}
{{- range $resource := list "cpu" "memory" -}}
{{- with include "headpond.thousandths" (get (($masters.resources).requests | default dict) $resource) | int64 -}}
{{- $fitting = min $fitting (div (include "headpond.thousandths" (get (($node.status).allocatable | default dict) $resource) | int64) .) -}}
{{- end -}}
{{- end -}}
{{- $room = add $room $fitting -}}
{{- end -}}
{{- end -}}
{{- $others := "" -}}
{{- range $why, $count := $excluded -}}
{{- $others = printf "%s Left out: %d %s." $others $count $why -}}
{{- end -}}
{{- if eq (int $nodes) 0 -}}
No node can run the masters.{{ $others }}
{{- else if and $isOneEach (lt (int $nodes) $replicas) -}}
{{ $replicas }} masters need a node each, and have {{ $nodes }} in all. Add nodes, or set masters.antiAffinity=preferred.{{ $others }}
{{- else if lt (int $room) $replicas -}}
Only {{ $room }} of {{ $replicas }} masters fit on their nodes with the requests {{ toJson $masters.resources.requests }}. Add nodes, or lower masters.resources.requests.{{ $others }}
{{- end -}}
{{- end -}}

{{/*
The access mode that keeps several masters from sharing the journal's claim, if any, as YAML. `isEnforced` is false if
they may share it anyway: Kubernetes confines ReadWriteOnce to one node only for volumes that it attaches, unlike NFS.
*/}}
{{- define "headpond.journalClaimLimit" -}}
{{- $name := ((.Values.journal).zookeeper).existingClaim -}}
{{- if and $name (gt (int .Values.masters.replicas) 1) -}}
{{- with (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $name).spec -}}
{{- $modes := .accessModes -}}
{{- $driver := "" -}}
{{- if .volumeName -}}
{{- with (lookup "v1" "PersistentVolume" "" .volumeName).spec -}}
{{- $modes = .accessModes -}}
{{- $driver = (.csi).driver -}}
{{- end -}}
{{- else if .storageClassName -}}
{{- $driver = (lookup "storage.k8s.io/v1" "StorageClass" "" .storageClassName).provisioner -}}
{{- end -}}
{{- $isAttached := false -}}
{{- range (lookup "storage.k8s.io/v1" "CSIDriver" "" "").items -}}
{{- $isAttached = or $isAttached (and (eq .metadata.name ($driver | default "")) .spec.attachRequired) -}}
{{- end -}}
{{- if has "ReadWriteOncePod" .accessModes -}}
{ mode: ReadWriteOncePod, isEnforced: true }
{{- else if not (has "ReadWriteMany" $modes) -}}
{{- $isOneEach := and (eq $.Values.masters.antiAffinity "required") (not $.Values.masters.affinity) -}}
{{- dict "mode" (join " and " $modes) "isEnforced" (and $isAttached $isOneEach (not (has "ReadOnlyMany" $modes))) | toYaml -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "headpond.storageProblem" -}}
{{- if include "headpond.usesZooKeeper" . -}}
{{- with ((.Values.journal).zookeeper).existingClaim -}}
{{- if not (or $.Values.extraObjects (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace .)) -}}
The claim {{ . }} (journal.zookeeper.existingClaim) does not exist in the namespace {{ $.Release.Namespace }}.
{{- end -}}
{{- $limit := include "headpond.journalClaimLimit" $ | fromYaml -}}
{{- if $limit.isEnforced -}}
The claim {{ . }} (journal.zookeeper.existingClaim) is {{ $limit.mode }}, so only one of {{ $.Values.masters.replicas }} masters could mount it. Use a ReadWriteMany claim, or a bucket in journal.zookeeper.store.
{{- end -}}
{{- end -}}
{{- else -}}
{{- $wanted := .Values.masters.storage.className | default "" -}}
{{- $isServed := or .Values.extraObjects (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-master-0" (include "headpond.name" .))) -}}
{{- $names := list -}}
{{- range (lookup "storage.k8s.io/v1" "StorageClass" "" "").items -}}
{{- $names = append $names .metadata.name -}}
{{- $marks := pick (.metadata.annotations | default dict) "storageclass.kubernetes.io/is-default-class" "storageclass.beta.kubernetes.io/is-default-class" -}}
{{- $isServed = or $isServed (ternary (has "true" (values $marks)) (eq .metadata.name $wanted) (empty $wanted)) -}}
{{- end -}}
{{- if not $isServed -}}
{{- range (lookup "v1" "PersistentVolume" "" "").items -}}
{{- $isServed = or $isServed (eq (.spec.storageClassName | default "") $wanted) -}}
{{- end -}}
{{- end -}}
{{- if not $isServed -}}
The masters' volumes need {{ ternary "a default StorageClass" (printf "the StorageClass %s" $wanted) (empty $wanted) }}. {{ if $names }}Set masters.storage.className to one of: {{ join ", " $names }}.{{ else }}This cluster has none.{{ end }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "headpond.podSecurityProblem" -}}
{{- $level := get (((lookup "v1" "Namespace" "" .Release.Namespace).metadata).labels | default dict) "pod-security.kubernetes.io/enforce" -}}
{{- if has $level (list "baseline" "restricted") -}}
The namespace {{ .Release.Namespace }} enforces Pod Security {{ $level }}, which forbids the workers. Label it pod-security.kubernetes.io/enforce=privileged.
{{- end -}}
{{- end -}}

{{/* For the notes: what works, but is probably not meant. */}}
{{- define "headpond.nodeWarnings" -}}
{{- if ne (toString .Values.preflight) "false" -}}
{{- with (lookup "v1" "Node" "" "").items -}}
{{- $system := 0 -}}
{{- $hasGpuNode := or $.Values.workers.nodeSelector $.Values.workers.affinity -}}
{{- range . -}}
{{- $system = add $system (ternary 1 0 (empty (include "headpond.nodeObstacle" (list $ .)))) -}}
{{- $hasGpuNode = or $hasGpuNode (include "headpond.isGpuNode" (list $ .)) -}}
{{- end -}}
{{- if lt (int $system) (int $.Values.masters.replicas) }}

{{ $.Values.masters.replicas }} masters share {{ $system }} {{ ternary "node" "nodes" (eq (int $system) 1) }}, so the loss of one node can stop them. For production, give each its own, and set
masters.antiAffinity=required.
{{- end -}}
{{- with and $.Release.IsInstall (include "headpond.journalClaimLimit" $ | fromYaml).mode }}

The journal's claim is {{ . }}, so it may work only while all masters are on one node. For production, use a
ReadWriteMany claim or a bucket.
{{- end -}}
{{- if not $hasGpuNode }}

No node has one of gpuNodeLabels, so no worker runs yet. Label the GPU nodes, or set workers.nodeSelector.
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
