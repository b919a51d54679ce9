apiVersion: v2
name: kvorum
description: A cluster of Kvorum, a distributed key-value database that speaks the Redis protocol
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.28.0-0"
