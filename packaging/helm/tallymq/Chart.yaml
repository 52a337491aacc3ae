apiVersion: v2
name: tallymq
description: A transactional message broker on Raft
type: application
version: &version 0.12.0
appVersion: *version
kubeVersion: ">=1.27.0-0"
