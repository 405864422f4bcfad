apiVersion: v2
name: pico
description: A self-hosted, clustered tunnelling reverse proxy
type: application
version: 0.5.0
# Tag of the image, unless image.tag is set.
appVersion: "0.5.0"
kubeVersion: ">=1.25.0-0"
