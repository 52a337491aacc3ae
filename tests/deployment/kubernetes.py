"""Runs the pods of the rendered chart, and imitates the `helm` and `kubectl` commands of the runbook."""

import http.client
import os
import re
import shlex
import shutil
import ssl

from tests.deployment.files import NAMESPACE, image_environment, output_of, render_chart

UPGRADE_FLAGS = ("--reuse-values", "--wait", "--no-hooks")


class Kubernetes:
    """One namespace with one release."""

    def __init__(self, engine):
        self.pods = {}
        self.objects = {}
        self.secrets = {}
        self.helm_options = []
        self._engine = engine
        self._templates = {}

    def follow(self, lines):
        """Run the lines of a runbook."""
        for line in lines:
            match shlex.split(line):
                case ["helm", "install" | "upgrade", "tallymq", "packaging/helm/tallymq", *options]:
                    self.helm_options += [each for each in options if each not in UPGRADE_FLAGS]
                    self.objects = render_chart(*self.helm_options)
                    has_hook = ("Job", "tallymq-check") in self.objects and "--no-hooks" not in options
                    if line.startswith("helm upgrade") and has_hook:
                        output_of(self.check_upgrade())
                    if "--wait" in options:
                        self._reconcile()
                case ["kubectl", "exec", pod, "--", *_]:
                    inside, _, outside = line.partition(" -- ")[2].partition(" | ")
                    self._engine.operator.shell(outside or "cat", stdin=self.pods[pod].shell(inside))
                case ["kubectl", *words]:
                    self._kubectl(words)
                case _:
                    self._engine.operator.shell(line)

    def _kubectl(self, words):
        match words:
            case ["create", "secret", "generic", name, source, *_]:
                key, _, path = source.removeprefix("--from-file=").rpartition("=")
                path = self._engine.volume("operator") / path
                files = {key: path} if key else {each.name: each for each in path.iterdir()}
                self.secrets[name] = {key: file.read_text() for key, file in files.items()}
            case ["delete", "secret", name]:
                del self.secrets[name]
            case ["delete", "pvc", *names, "--wait=false"] | ["delete", "pvc", *names]:
                for name in names:
                    shutil.rmtree(self._engine.folder / name)
            case ["delete", "pod", *names]:
                for name in names:
                    self.pods[name].stop()
                for name in names:
                    self._start(name, self.objects["StatefulSet", "tallymq"]["spec"]["template"])
            case ["rollout", "restart" | "status" as action, "statefulset/tallymq"]:
                self._roll_out(restart=action == "restart")
            case ["port-forward", pod, "7070", "&"]:
                self._engine.forward_ports(self.pods[pod])
            case _:
                raise ValueError(f"cannot imitate kubectl {words}")

    def _roll_out(self, *, restart):
        for name in sorted(self.pods, reverse=True):
            if restart:
                self.pods[name].stop()
                self._start(name, self._templates[name])
            self._wait_until_ready([name])

    def check_upgrade(self):
        """Run the hook that precedes an upgrade."""
        template = self.objects["Job", "tallymq-check"]["spec"]["template"]
        (container,) = template["spec"]["containers"]
        pod = self._engine.container("check", directory="/")
        self._equip(pod, "check", template)
        return pod.run(*container["command"], *container["args"])

    def probe(self, name, kind):
        """Return whether a pod passes a probe. Like the kubelet, dial its address and verify no certificate."""
        (container,) = self._templates[name]["spec"]["containers"]
        if kind not in container:
            return True
        request = container[kind]["httpGet"]
        address = self._engine.network.addresses[name], self.port(name, request["port"])
        options = {"timeout": container[kind]["timeoutSeconds"]}
        if request["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(*address, context=ssl._create_unverified_context(), **options)
        else:
            connection = http.client.HTTPConnection(*address, **options)
        try:
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def port(self, pod, name):
        (container,) = self._templates[pod]["spec"]["containers"]
        return next(each["containerPort"] for each in container["ports"] if each["name"] == name)

    def _reconcile(self):
        """Start new pods together, and restart changed ones one at a time."""
        wanted = {
            f"{name}-{ordinal}": each["spec"]["template"]
            for (kind, name), each in self.objects.items()
            if kind in ("StatefulSet", "Deployment")
            for ordinal in range(each["spec"]["replicas"])
        }
        for name in self.pods.keys() - wanted.keys():
            self.pods.pop(name).stop()
        for name, template in wanted.items():
            if name not in self.pods:
                self._start(name, template)
            elif template != self._templates[name]:
                self.pods[name].stop()
                self._start(name, template)
                self._wait_until_ready([name])
        self._wait_until_ready(self.pods)

    def _wait_until_ready(self, names):
        for name in names:
            for kind in ("startupProbe", "readinessProbe", "livenessProbe"):
                self.pods[name].wait_until(f"{kind} of {name}", lambda name=name, kind=kind: self.probe(name, kind))

    def _start(self, name, template):
        (container,) = template["spec"]["containers"]
        pod = self._engine.container(name, *self._host_names(name, template["metadata"]["labels"]))
        pod.read_only[pod.directory] = self._engine.volume("empty")
        self._equip(pod, name, template)
        self.pods[name], self._templates[name] = pod, template
        pod.start(*container["command"])

    def _equip(self, pod, name, template):
        """Give a container its environment and volumes."""
        (container,) = template["spec"]["containers"]
        pod.environment = image_environment() | _environment(name, container.get("env", ()))
        volumes = {each["name"]: each for each in template["spec"]["volumes"] or ()}
        for mount in container["volumeMounts"] or ():
            folder = self._engine.volume(f"{mount['name']}-{name}")
            if mount["name"] in volumes:
                self._fill(folder, volumes[mount["name"]], template["spec"]["securityContext"]["fsGroup"])
            (pod.read_only if mount.get("readOnly") else pod.writable)[mount["mountPath"]] = folder

    def _host_names(self, pod, labels):
        for (kind, name), each in self.objects.items():
            if kind == "Service" and each["spec"]["selector"].items() <= labels.items():
                if each["spec"].get("clusterIP") == "None":
                    yield f"{pod}.{name}.{NAMESPACE}.svc.cluster.local"
                elif pod.endswith("-0"):
                    # Only one pod: gRPC's resolver merges the lines of /etc/hosts that share a name.
                    yield f"{name}.{NAMESPACE}.svc"

    def _fill(self, folder, volume, group):
        """Reset a volume that is not persistent. As in a pod, its files belong to root and the fsGroup."""
        for old in folder.iterdir():
            old.unlink()
        files, secret = {}, volume.get("secret", {})
        if "configMap" in volume:
            files = self.objects["ConfigMap", volume["configMap"]["name"]]["data"]
        elif secret:
            files = self.secrets.get(secret["secretName"], {})
            if "items" in secret:
                files = {each["path"]: files[each["key"]] for each in secret["items"]}
        for name, text in files.items():
            (folder / name).write_text(text)
            (folder / name).chmod(secret.get("defaultMode", 0o644))
            os.chown(folder / name, 0, group)


def _environment(pod, variables):
    """Return a container's variables. $(NAME) refers to an earlier one."""
    values = {}
    for each in variables:
        value = pod if each.get("valueFrom") == {"fieldRef": {"fieldPath": "metadata.name"}} else each["value"]
        values[each["name"]] = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], value)
    return values
