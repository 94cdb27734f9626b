apiVersion: v2
name: bulkhead
description: S3-compatible, multi-tenant object storage that grows by adding isolated cells
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
