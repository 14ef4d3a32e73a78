apiVersion: v2
name: shoal
description: A leaderless, Dynamo-style database
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.30.0-0"
