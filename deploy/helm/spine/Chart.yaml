apiVersion: v2
name: spine
description: Servers of Spine, a service registry and configuration store
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.25.0-0"
icon: data:image/svg+xml;base64,PHN2ZyB4bWxucz0iaHR0cDovL3d3dy53My5vcmcvMjAwMC9zdmciIHZpZXdCb3g9IjAgMCA4IDgiPjxwYXRoIGQ9Ik0xIDBoNnYySDF6bTAgM2g2djJIMXptMCAzaDZ2MkgxeiIvPjwvc3ZnPg==
