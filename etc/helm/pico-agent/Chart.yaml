apiVersion: v2
name: pico-agent
description: A Pico agent, which exposes services of this Kubernetes cluster
type: application
version: 0.5.0
# Tag of the image, unless image.tag is set.
appVersion: "0.5.0"
kubeVersion: ">=1.25.0-0"
