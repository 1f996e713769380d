package main

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// The gateway's clusters are the StatefulSet, and one member with another CA.
func TestDeploy_KubernetesGateway(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	set := readYAML[kubeObject[kubeWorkload]](t, "kubernetes/statefulset.yaml")[0]
	deployment := readYAML[kubeObject[kubeWorkload]](t, "kubernetes/gateway/deployment.yaml")[0]
	namespace := readYAML[struct{ Namespace string }](t, "kubernetes/gateway/kustomization.yaml")[0].Namespace
	spec, mode := deployment.Spec.Template.Spec.Containers[0], deployment.Spec.Template.Spec.Volumes[0].Secret.DefaultMode
	eu := []*container{newPod(set, namespace, 0), newPod(set, namespace, 1), newPod(set, namespace, 2)}
	us := &container{
		host: "us1.example.org", port: "7171", dataPath: "/data", tlsPath: "/etc/dmt", env: eu[0].env,
		args: []string{"serve", "--addr=:7171", "--advertise=us1.example.org:7171"},
	}
	gateway, steps, memberSteps, dir := newPod(deployment, namespace, 0), deploySteps(t, "Gateway"), deploySteps(t, "Kubernetes"), t.TempDir()
	newEngine(t, append([]*container{us, gateway}, eu...)).issueCertificate(memberSteps, dir, mode)

	runScript(t, dir, "dmt cert authority --dir us; cp us/ca.crt us-ca.crt; dmt cert member --dir us --name tls "+us.host+" "+us.addr.Addr().String())
	us.mountSecret([]string{dir + "/us/ca.crt", dir + "/us/tls.crt", dir + "/us/tls.key"}, mode)
	runScript(t, dir, strings.ReplaceAll(findIn(t, steps, `(?s)\n(dmt cert .*?)kubectl`), "127.0.0.1", gateway.addr.Addr().String()))
	var files []string
	secretDir := t.TempDir()
	for _, m := range regexp.MustCompile(`--from-file (\S+)=(\S+)`).FindAllStringSubmatch(steps, -1) {
		files = append(files, filepath.Join(secretDir, m[1]))
		check(t, os.Symlink(filepath.Join(dir, m[2]), files[len(files)-1]))
	}
	gateway.mountSecret(files, mode)

	t.Log("a gateway without clusters is alive, but not ready")
	gateway.start()
	check(t, gateway.probe(spec.LivenessProbe, http.StatusOK).VerifyHostname(findIn(t, steps, "Clients connect to `(.*?):")))
	gateway.probe(spec.ReadinessProbe, http.StatusServiceUnavailable)

	t.Log("one cluster makes it ready")
	us.start()
	gateway.probe(spec.ReadinessProbe, http.StatusOK)
	us.exec("dmt token reset --dir /data/dmt-data", "is now valid")
	us.exec("dmt add latency_us 7 --node web-2", "counted 1")

	t.Log("a token of both clusters writes to one, and reads both")
	bootstrapCluster(t, eu, memberSteps)
	token := filepath.Join(dir, "both.token")
	eu[0].exec("dmt token create both --role admin --save "+token, "")
	us.exec("dmt token create both --role admin --secret-file "+token, "")
	flags := " --ca /etc/dmt/ca.crt --token-file " + token
	gateway.exec("dmt add latency_us 1000 --node web-1"+flags, "counted 1")
	gateway.exec("dmt query latency_us -o csv"+flags, ",5,7,1000,")
	eu[0].exec("dmt query latency_us -o csv", ",4,12,1000,")
	gateway.stop()
}
