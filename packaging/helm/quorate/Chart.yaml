apiVersion: v2
name: quorate
description: An etcd-compatible key-value store that replaces lost members and scales by itself
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.25.0-0"
keywords: [etcd, key-value, raft]
