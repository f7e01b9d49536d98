apiVersion: v2
name: tessaridb
description: A durable, clustered Kafka broker, and its connectors
type: application
version: 0.4.0
appVersion: 0.4.0
