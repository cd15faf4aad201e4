apiVersion: v2
name: etcfs
description: ReadWriteMany filesystem volumes on one shared disk
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.25.0-0"
keywords: [storage, csi, filesystem, readwritemany]
