"""The simulated container runtime: the network, volumes and containers of one pod.

A container is PID 1 of its namespace, has no capabilities, and sees only its image and volumes.
Resource limits and seccomp profiles are ignored.
"""

import functools
import itertools
import os
import re
import shutil
from base64 import b64decode
from ipaddress import ip_address
from pathlib import Path

from control_plane import ADDRESS, BRIDGE, PORT, Namespace
from tools import ETCD, QUORATE, REPOSITORY, SCRATCH, Json, new_directory, run

POD_NUMBERS = itertools.count(1)


@functools.cache
def images() -> dict[str, Path]:
    """The unpacked images by repository."""
    ours, etcd = SCRATCH / "images/quorate", SCRATCH / "images/etcd"
    run(REPOSITORY / "scripts/image-root.sh", QUORATE, ours)
    run("install", "-D", ETCD, etcd / "usr/local/bin/etcd")
    return {"quorate": ours, "etcd": etcd}


def expand(text: str, env: dict[str, str]) -> str:
    """Replaces $(NAME) and $$ as Kubernetes does."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda m: env.get(m[1], m[0]) if m[1] else "$", text)


def bind(source: Path, target: Path, read_only: bool) -> None:
    if source.is_dir():
        target.mkdir(parents=True, exist_ok=True)
    else:
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    run("mount", "-n", "--bind", "-o", "ro" if read_only else "rw", source, target)


class Sandbox:
    def __init__(self, api: Namespace, pod: Json) -> None:
        self.api, self.spec, self.name = api, pod["spec"], pod["metadata"]["name"]
        self.number = next(POD_NUMBERS)
        self.ip = str(ip_address(ADDRESS) + self.number)
        self.host = f"{self.name}.{self.spec['subdomain']}.{api.name}.svc.cluster.local"
        self.directory = new_directory()
        self.volumes: dict[str, Path] = {}
        self.fields = {
            "metadata.name": self.name,
            "metadata.namespace": api.name,
            "status.podIP": self.ip,
        }

    def connect(self) -> None:
        network, link = self.directory / "network", f"pod{self.number}"
        network.touch()
        run("unshare", f"--net={network}", "true")
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", network)
        run("ip", "link", "set", link, "master", BRIDGE, "up")
        steps = f"address add {self.ip}/16 dev eth0\nlink set eth0 up\nlink set lo up\n"
        run("nsenter", f"--net={network}", "ip", "-batch", "-", stdin=steps)
        hosts = f"127.0.0.1 localhost\n{self.ip} {self.host} {self.name}\n"
        (self.directory / "hosts").write_text(hosts)
        (self.directory / "resolv.conf").write_text(
            f"search {self.api.name}.svc.cluster.local svc.cluster.local cluster.local\n"
            f"nameserver {ADDRESS}\noptions ndots:5\n"
        )

    def disconnect(self) -> None:
        run("ip", "link", "set", f"pod{self.number}", "down")

    def sync_volumes(self) -> None:
        """Creates the volumes, or updates their Secrets. Raises OSError if a source is missing."""
        for volume in self.spec["volumes"]:
            path = self.directory / "volumes" / volume["name"]
            if claim := volume.get("persistentVolumeClaim"):
                found = self.api.get(f"persistentvolumeclaims/{claim['claimName']}")
                path = SCRATCH / "claims" / found["metadata"]["uid"]
                (path / "lost+found").mkdir(parents=True, exist_ok=True)
            path.mkdir(parents=True, exist_ok=True)
            if claim or "emptyDir" in volume:
                self.apply_fs_group(path)
            elif secret := volume.get("secret"):
                self.write(path, self.secret(secret["secretName"]), secret["defaultMode"])
            else:
                for source in volume["projected"]["sources"]:
                    self.write(path, self.project(source), volume["projected"]["defaultMode"])
            self.volumes[volume["name"]] = path

    def apply_fs_group(self, path: Path) -> None:
        context = self.spec["securityContext"]
        is_lazy = context.get("fsGroupChangePolicy") == "OnRootMismatch"
        if not (is_lazy and path.stat().st_gid == context["fsGroup"]):
            for entry in [*path.rglob("*"), path]:
                os.chown(entry, -1, context["fsGroup"])
                entry.chmod(entry.stat().st_mode | (0o2770 if entry.is_dir() else 0o660))

    def write(self, directory: Path, files: dict[str, str], mode: int) -> None:
        for name, text in files.items():
            staged = directory / "..staged"
            staged.write_text(text)
            os.chown(staged, 0, self.spec["securityContext"]["fsGroup"])
            staged.chmod(mode | 0o440)
            staged.rename(directory / name)

    def secret(self, name: str) -> dict[str, str]:
        data = self.api.get(f"secrets/{name}")["data"]
        return {key: b64decode(value).decode() for key, value in data.items()}

    def project(self, source: Json) -> dict[str, str]:
        if token := source.get("serviceAccountToken"):
            path = f"serviceaccounts/{self.spec['serviceAccountName']}/token"
            spec = {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": self.name}}
            return {token["path"]: self.api.call("POST", path, {"spec": spec})["status"]["token"]}
        if config := source.get("configMap"):
            data = self.api.get(f"configmaps/{config['name']}")["data"]
            return {item["path"]: data[item["key"]] for item in config["items"]}
        items = source["downwardAPI"]["items"]
        return {item["path"]: self.fields[item["fieldRef"]["fieldPath"]] for item in items}

    def environment(self, container: Json) -> dict[str, str]:
        image = (REPOSITORY / "Containerfile").read_text()
        env = dict(re.findall(r"^ENV (\w+)=(.*)", image, re.MULTILINE))
        env |= {"KUBERNETES_SERVICE_HOST": ADDRESS, "KUBERNETES_SERVICE_PORT": str(PORT)}
        for source in container.get("envFrom", []):
            env |= self.secret(source["secretRef"]["name"])
        for variable in container["env"]:
            match variable.get("valueFrom"):
                case None:
                    value = expand(variable.get("value", ""), env)
                case {"secretKeyRef": reference}:
                    value = self.secret(reference["name"])[reference["key"]]
                case source:
                    value = self.fields[source["fieldRef"]["fieldPath"]]
            env[variable["name"]] = value
        return env

    def create(self, container: Json) -> list[str]:
        """Builds a container's file system. Returns the prefix that runs a command in it."""
        context = self.spec["securityContext"] | container["securityContext"]
        assert context["fsGroup"] == context["runAsGroup"], "further groups are not simulated"
        root = new_directory() / "root"
        run("cp", "-al", images()[container["image"].split(":")[0]], root)
        bind(root, root, read_only=False)
        (root / "proc").mkdir(exist_ok=True)
        for name in ["null", "random", "urandom"]:
            bind(Path("/dev", name), root / "dev" / name, read_only=False)
        for name in ["hosts", "resolv.conf"]:
            bind(self.directory / name, root / "etc" / name, read_only=True)
        for mount in container["volumeMounts"]:
            target = root / mount["mountPath"].lstrip("/")
            bind(self.volumes[mount["name"]], target, mount.get("readOnly", False))
        if context.get("readOnlyRootFilesystem"):
            run("mount", "-n", "-o", "remount,bind,ro", root)
        # The container's PATH does not have these programs.
        nsenter, unshare = str(shutil.which("nsenter")), str(shutil.which("unshare"))
        prefix = [nsenter, f"--net={self.directory}/network"]
        prefix += [unshare, "--pid", "--fork", "--mount-proc", f"--root={root}"]
        return [*prefix, f"--setuid={context['runAsUser']}", f"--setgid={context['runAsGroup']}"]
