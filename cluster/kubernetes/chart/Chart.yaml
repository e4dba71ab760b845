apiVersion: v2
name: txndb
description: A cluster of txndb, the distributed transactional SQL database
type: application
version: 0.23.0
kubeVersion: ">=1.27.0-0"
