"""Runs the Helm charts in a real Kubernetes cluster: ``make test-kubernetes``. This takes about eight minutes.

By default, the tests start a cluster in namespaces of their own (:mod:`tests.kubernetes.local`). That needs root, what
:mod:`tests.containers` needs to build the image, and the following:

- On ``PATH``: kubeadm, kubelet, kubectl, kube-apiserver, kube-controller-manager, kube-scheduler, kube-proxy, etcd,
  coredns, helm and traefik. conda-forge has all of them.
- From Debian: containerd, runc, containernetworking-plugins, iptables and conntrack. ``CNI_PATH`` names the directory
  of the network plugins if it is not ``/usr/lib/cni``.
- In ``GATEWAY_API_CRDS``: the Gateway API's directory ``config/crd/standard``, in the version that Traefik was
  built with (1.5 for Traefik 3.7). With an older version, Traefik serves no routes.

To use another cluster, name its context and an image that it can run. The tests create and delete two namespaces there,
and skip what needs access to the cluster's machine. They never use the current context unless it is named::

    make image && kind load docker-image pico:latest
    make test-kubernetes KUBE_CONTEXT=kind-kind KUBE_IMAGE=pico:latest
"""
