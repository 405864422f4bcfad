"""Starts Kubernetes with one machine in a :class:`~tests.containers.sandbox.Sandbox` that has no link to the outside.

kubeadm only writes certificates and kubeconfigs, and all components run as plain processes. Nothing is pulled from a
registry. No component asks for a higher limit or priority than it inherits, because a restricted machine refuses that.
Pods have no default route, which nodes must cope with. NetworkPolicies are accepted, but not enforced.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import platform
import resource
import tarfile
from collections.abc import Sequence
from pathlib import Path
from unittest import SkipTest

from tests.containers.image import PICO_IMAGE
from tests.containers.roots import root_with
from tests.containers.sandbox import Sandbox, closed_on_error
from tests.executables import tool
from tests.kubernetes.cluster import Cluster, program

#: The address of the machine, at which pods reach programs in the sandbox.
MACHINE = "10.244.0.1"

_PODS, _SERVICES = "10.244.0.0/24", "10.96.0.0/16"
_PKI = "/etc/kubernetes/pki"
_ADMIN = "/etc/kubernetes/super-admin.conf"
_CONTEXT = "kubernetes-super-admin@kubernetes"
_RUNTIME = "unix:///run/containerd/containerd.sock"

#: The image of each pod's first process.
_PAUSE = "localhost/pause:1"

PROGRAMS = "kubeadm kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy etcd coredns"
PACKAGES = {"containerd": "", "ctr": "containerd", "runc": "", "iptables": "", "conntrack": "", "busybox": ""}

_NETWORK = f"""
ip link add cni0 type bridge
ip address add {MACHINE}/24 dev cni0
ip link set cni0 up promisc on
ip route add {_SERVICES} dev cni0
echo 1 >/proc/sys/net/ipv4/ip_forward
echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
rm -rf /etc/kubernetes /etc/cni
mkdir -p /etc/cni/net.d
cp pods.conflist /etc/cni/net.d
"""

_CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause}"
  restrict_oom_score_adj = true
  disable_apparmor = true
  disable_hugetlb_controller = true
  cni.bin_dir = "{plugins}"
"""

_COREFILE = f"""
.:53 {{
  bind {MACHINE}
  errors
  kubernetes cluster.local in-addr.arpa {{
    kubeconfig {_ADMIN} {_CONTEXT}
    ttl 30
  }}
  cache 30
}}
"""

_API_SERVER = f"""
--etcd-servers=http://127.0.0.1:2379 --advertise-address={MACHINE} --service-cluster-ip-range={_SERVICES}
--authorization-mode=Node,RBAC --client-ca-file={_PKI}/ca.crt
--tls-cert-file={_PKI}/apiserver.crt --tls-private-key-file={_PKI}/apiserver.key
--kubelet-client-certificate={_PKI}/apiserver-kubelet-client.crt
--kubelet-client-key={_PKI}/apiserver-kubelet-client.key --kubelet-preferred-address-types=InternalIP
--service-account-issuer=https://kubernetes.default.svc
--service-account-key-file={_PKI}/sa.pub --service-account-signing-key-file={_PKI}/sa.key
"""

#: The components that need the API server, with their arguments. Without ``--conntrack-max-per-core=0``, kube-proxy
#: would resize the connection table of the whole machine.
_COMPONENTS = {
    "kube-controller-manager": f"--kubeconfig={_ADMIN} --leader-elect=false --secure-port=0 "
    f"--root-ca-file={_PKI}/ca.crt --service-account-private-key-file={_PKI}/sa.key",
    "kube-scheduler": f"--kubeconfig={_ADMIN} --leader-elect=false --secure-port=0",
    "kubelet": f"--config=kubelet.json --kubeconfig=/etc/kubernetes/kubelet.conf --node-ip={MACHINE}",
    "kube-proxy": f"--kubeconfig={_ADMIN} --proxy-mode=iptables --cluster-cidr={_PODS} "
    "--conntrack-max-per-core=0 --oom-score-adj=0",
    "coredns": "-conf Corefile",
}


def cni_plugins() -> Path:
    return Path(os.environ.get("CNI_PATH", "/usr/lib/cni"))


class LocalCluster(Cluster):
    """A cluster that the tests start, and that has Pico's image.

    :ivar sandbox: the cluster's machine.
    """

    def __init__(self, archive: Path) -> None:
        """:param archive: Pico's image, as ``docker save`` writes it."""
        super().__init__(_CONTEXT, PICO_IMAGE)
        self._archive = archive.absolute()
        for name in PROGRAMS.split():
            program(name)
        for name, package in PACKAGES.items():
            tool(name, package)
        self._plugins = cni_plugins()
        if not (self._plugins / "bridge").exists():
            raise SkipTest(
                f"{self._plugins} has no plugins: apt-get install containernetworking-plugins, or set CNI_PATH"
            )
        self.sandbox = Sandbox(own_network=True, processes=16)
        self.sandbox.environment["KUBECONFIG"] = _ADMIN

    def start(self) -> None:
        """Start all components, and wait until pods can run."""
        with closed_on_error(self.close):
            self._start()

    def _start(self) -> None:
        sandbox = self.sandbox
        sandbox.start()
        self._write_files()
        sandbox.run(["sh", "-ec", _NETWORK])
        for phase in ("certs", "kubeconfig"):
            sandbox.run(["kubeadm", "init", "phase", phase, "all", "--config=kubeadm.yaml"])
        sandbox.spawn("containerd", ["containerd", "--config=containerd.toml"])
        sandbox.spawn("etcd", ["etcd", "--data-dir=/run/etcd", "--unsafe-no-fsync"])
        sandbox.spawn("kube-apiserver", ["kube-apiserver", *_API_SERVER.split()])
        sandbox.wait_for(lambda: sandbox.run(["ctr", "version"]), "containerd to answer")
        sandbox.run(["ctr", "--namespace=k8s.io", "images", "import", "-"], _pause_image())
        sandbox.run(["ctr", "--namespace=k8s.io", "images", "import", str(self._archive)])
        sandbox.wait_for(lambda: self.kubectl("get", "--raw=/readyz"), "the API server to be ready")
        # Without this role, "kubectl logs" and "kubectl exec" are forbidden.
        role = ["--clusterrole=system:kubelet-api-admin", "--user=kube-apiserver-kubelet-client"]
        self.kubectl("create", "clusterrolebinding", "kubelet-api", *role)
        for name, arguments in _COMPONENTS.items():
            sandbox.spawn(name, [name, *arguments.split()])
        ready = ["wait", "--for=condition=Ready", "node/sandbox", "--timeout=5s"]
        sandbox.wait_for(lambda: self.kubectl(*ready), "the machine to be ready")

    def freeze(self, container_id: str) -> None:
        """Stop all processes of a container with SIGSTOP.

        :param container_id: the ID in the status of the container's pod.
        """
        table = self.sandbox.run(["ctr", "--namespace=k8s.io", "tasks", "ps", container_id.partition("://")[2]])
        processes = [line.split()[0] for line in table.splitlines()[1:]]
        self.sandbox.run(["sh", "-c", 'kill -STOP "$@"', "sh", *processes])

    def close(self) -> None:
        self.sandbox.close()

    def _run(self, command: Sequence[str], data: bytes) -> str:
        return self.sandbox.run(command, data)

    def _write_files(self) -> None:
        kubeadm = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
        machine = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": MACHINE},
            "nodeRegistration": {"name": "sandbox", "criSocket": _RUNTIME},
        }
        cluster = {
            "kind": "ClusterConfiguration",
            # Without a version, kubeadm would look up the latest version on the internet.
            "kubernetesVersion": self.sandbox.run(["kubelet", "--version"]).split()[1],
            "encryptionAlgorithm": "ECDSA-P256",
            "networking": {"serviceSubnet": _SERVICES},
        }
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"x509": {"clientCAFile": f"{_PKI}/ca.crt"}},
            "containerRuntimeEndpoint": _RUNTIME,
            "cgroupDriver": "cgroupfs",
            "failSwapOn": False,
            "failCgroupV1": False,
            "oomScoreAdj": 0,
            "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
            "clusterDNS": [MACHINE],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "volumePluginDir": "/var/lib/kubelet/volume-plugins",
            # An image that is collected cannot be pulled again.
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "100Mi"},
        }
        addresses = {"type": "host-local", "subnet": _PODS, "routes": [{"dst": _SERVICES}]}
        bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "promiscMode": True, "ipam": addresses}
        for name, text in {
            "kubeadm.yaml": "\n---\n".join(json.dumps({**kubeadm, **each}) for each in (machine, cluster)),
            "kubelet.json": json.dumps(kubelet),
            "pods.conflist": json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}),
            "containerd.toml": _CONTAINERD.format(pause=_PAUSE, plugins=self._plugins),
            "Corefile": _COREFILE,
        }.items():
            (self.sandbox.directory / name).write_text(text)


def _pause_image() -> bytes:
    """Return an image that only sleeps until it is stopped, in the format of ``docker save``."""
    layer = root_with([tool("tini")])
    config = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine()),
        "config": {"Entrypoint": ["/bin/tini", "--", "/bin/sleep", "86400"], "User": "65535:65535"},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [_PAUSE], "Layers": ["layer.tar"]}]
    files = {
        "layer.tar": layer,
        "config.json": json.dumps(config).encode(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return archive.getvalue()
