{{/*
The number of the only pod that runs during a recovery; otherwise empty.

The other pods start only when the value `recovery` is unset again. It therefore cannot be forgotten,
and start yet another cluster when that pod loses its volume.
*/}}
{{- define "namestore.recovering" -}}
{{- $recovery := .Values.recovery }}
{{- $survivor := toString $recovery.survivor }}
{{- if and $recovery.restore $survivor }}
{{- fail "set either recovery.restore or recovery.survivor, not both" }}
{{- else if and (toString $recovery.until) (not $recovery.restore) }}
{{- fail "recovery.until requires recovery.restore" }}
{{- else if ge (int $survivor) (int .Values.nodes) }}
{{- fail (printf "recovery.survivor must be the number of a pod, from 0 to %d" (sub .Values.nodes 1)) }}
{{- end }}
{{- $recovery.restore | empty | ternary $survivor "0" }}
{{- end }}

{{/* The options of namestore-server for a recovery, as a list in JSON. */}}
{{- define "namestore.recoveryArguments" -}}
{{- $arguments := list }}
{{- with .Values.recovery }}
{{- if .restore }}
{{- $arguments = list (print "--restore=" .restore) }}
{{- /* Helm would write a large number from a file with an exponent. */}}
{{- with kindIs "string" .until | ternary .until (int64 .until | toString) }}
{{- $arguments = append $arguments (print "--until=" .) }}
{{- end }}
{{- else if toString .survivor }}
{{- $arguments = list "--recover-alone" "--yes" }}
{{- end }}
{{- end }}
{{- toJson $arguments }}
{{- end }}

{{/*
Refuses a recovery while another voter has a volume. Two of them would later continue as the old
cluster, and grant names a second time. `helm template` cannot look up volumes, and checks nothing.
*/}}
{{- define "namestore.checkOldVolumes" -}}
{{- $own := printf "%s-%s" (include "namestore.name" .) (include "namestore.recovering" .) }}
{{- $volumes := list }}
{{- range without (include "namestore.voters" . | fromJsonArray) $own }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" .) }}
{{- $volumes = append $volumes (print "data-" .) }}
{{- end }}
{{- end }}
{{- with $volumes }}
{{- fail (printf "a recovery cannot start while other nodes have volumes (%s), because they could continue the old cluster; stop all nodes and delete those volumes, as docs/guides/kubernetes.md explains" (join ", " .)) }}
{{- end }}
{{- end }}
