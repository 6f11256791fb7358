apiVersion: v2
name: stand-in
description: Plain etcd with the names, immutable fields and volume layout of a Bitnami release
version: 1.0.0
