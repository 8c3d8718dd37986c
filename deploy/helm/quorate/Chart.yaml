apiVersion: v2
name: quorate
description: A replicated message log for money
type: application
version: 0.1.0
appVersion: 0.1.0
# The pods are numbered from 1, like the nodes' IDs.
kubeVersion: ">=1.27.0-0"
