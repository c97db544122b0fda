apiVersion: v2
name: namestore
description: A registry of unique names on a Raft cluster
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.27.0-0"
