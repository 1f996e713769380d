package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// These types hold the parts of the manifests that the test uses.
type (
	kubeObject[Spec any] struct {
		Metadata struct {
			Name   string
			Labels map[string]string
		}
		Spec Spec
	}
	kubeService struct {
		ClusterIP                string
		PublishNotReadyAddresses bool
		Selector                 map[string]string
		Ports                    []struct{ TargetPort string }
	}
	// kubeWorkload is a StatefulSet or a Deployment.
	kubeWorkload struct {
		Replicas                         int
		ServiceName, PodManagementPolicy string
		UpdateStrategy                   struct{ Type string }
		Template                         kubeObject[kubePod]
	}
	kubeSelector struct{ MatchLabels map[string]string }
	kubePod      struct {
		Containers []kubeContainer
		Volumes    []struct {
			Secret struct{ DefaultMode os.FileMode }
		}
	}
	kubeContainer struct {
		Args []string
		Env  []struct {
			Name, Value string
			ValueFrom   struct{ FieldRef struct{ FieldPath string } }
		}
		Ports []struct {
			Name          string
			ContainerPort int
		}
		VolumeMounts                                []struct{ Name, MountPath string }
		StartupProbe, LivenessProbe, ReadinessProbe kubeProbe
	}
	kubeProbe struct {
		HTTPGet struct{ Scheme, Port, Path string }
	}
)

// newPod returns the pod with the given ordinal, with $(NAME) expanded as by the kubelet.
func newPod(set kubeObject[kubeWorkload], namespace string, ordinal int) *container {
	spec, name := set.Spec.Template.Spec.Containers[0], fmt.Sprintf("%s-%d", set.Metadata.Name, ordinal)
	c := &container{
		host: name + "." + set.Spec.ServiceName + "." + namespace + ".svc", port: fmt.Sprint(spec.Ports[0].ContainerPort),
		dataPath: "/data", // the image's working directory
	}
	for _, m := range spec.VolumeMounts {
		if m.Name == "tls" {
			c.tlsPath = m.MountPath
		} else {
			c.dataPath = m.MountPath
		}
	}
	fields := map[string]string{"metadata.name": name, "metadata.namespace": namespace}
	var defined []string
	for _, v := range spec.Env {
		value := cmp.Or(fields[v.ValueFrom.FieldRef.FieldPath], strings.NewReplacer(defined...).Replace(v.Value))
		c.env, defined = append(c.env, v.Name+"="+value), append(defined, "$("+v.Name+")", value)
	}
	for _, arg := range spec.Args {
		c.args = append(c.args, strings.NewReplacer(defined...).Replace(arg))
	}
	return c
}

// probe waits until p gets the given status, and returns the member's certificate. Like the
// kubelet, it has no credentials and verifies nothing.
func (c *container) probe(p kubeProbe, want int) (cert *x509.Certificate) {
	c.engine.t.Helper()
	kubelet := http.Client{Timeout: testTimeout, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	check(c.engine.t, await(fmt.Sprintf("%d from %s%s", want, c.host, p.HTTPGet.Path), func() error {
		res, err := kubelet.Get(p.HTTPGet.Scheme + "://" + c.addr.String() + p.HTTPGet.Path)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if res.StatusCode != want {
			return errors.New(res.Status)
		}
		cert = res.TLS.PeerCertificates[0]
		return nil
	}))
	return cert
}

// The API server does not check references between objects.
func TestDeploy_ManifestsAreConsistent(t *testing.T) {
	set := checkReferences(t, "kubernetes/", "statefulset.yaml", "services.yaml")
	s := readYAML[kubeObject[kubeService]](t, "kubernetes/services.yaml")[0]
	if s.Metadata.Name != set.ServiceName || s.Spec.ClusterIP != "None" || !s.Spec.PublishNotReadyAddresses || set.PodManagementPolicy != "Parallel" {
		t.Errorf("pods cannot find each other before they are ready: policy %q, Service %+v", set.PodManagementPolicy, s)
	}
	gateways := checkReferences(t, "kubernetes/gateway/", "deployment.yaml", "service.yaml")
	if labels := gateways.Template.Metadata.Labels; maps.Equal(labels, set.Template.Metadata.Labels) {
		t.Errorf("gateways and members both have the labels %v", labels)
	}
}

// Only an eviction respects the disruption budget.
func TestDeploy_UpdateLeavesRestartsToTheBudget(t *testing.T) {
	set := readYAML[kubeObject[kubeWorkload]](t, "kubernetes/statefulset.yaml")[0].Spec
	budget := readYAML[kubeObject[struct{ MaxUnavailable int }]](t, "kubernetes/disruption-budget.yaml")[0].Spec
	probe := set.Template.Spec.Containers[0].ReadinessProbe.HTTPGet.Path
	if set.UpdateStrategy.Type != "OnDelete" || budget.MaxUnavailable != 1 || probe != "/readyz" {
		t.Errorf("the strategy is %q, the budget %d and the probe %s, want OnDelete, 1 and /readyz", set.UpdateStrategy.Type, budget.MaxUnavailable, probe)
	}

	if steps := deploySteps(t, "Kubernetes"); !strings.Contains(steps, "/eviction") || strings.Contains(steps, "kubectl rollout") {
		t.Error(`the steps must evict the pods, and "kubectl rollout" does not support OnDelete`)
	}
}

// checkReferences checks that the objects of a kustomization refer to the pods of its workload, and returns that.
func checkReferences(t *testing.T, dir, workloadFile, servicesFile string) kubeWorkload {
	t.Helper()
	const budgetFile = "disruption-budget.yaml"
	want := []string{servicesFile, workloadFile, budgetFile}
	if got := readYAML[struct{ Resources []string }](t, dir+"kustomization.yaml")[0].Resources; !slices.Equal(got, want) {
		t.Errorf("%s has the resources %v, want %v", dir, got, want)
	}
	workload := readYAML[kubeObject[kubeWorkload]](t, dir+workloadFile)[0].Spec
	labels, spec := workload.Template.Metadata.Labels, workload.Template.Spec.Containers[0]
	for _, s := range readYAML[kubeObject[kubeService]](t, dir+servicesFile) {
		if !maps.Equal(s.Spec.Selector, labels) || s.Spec.Ports[0].TargetPort != spec.Ports[0].Name {
			t.Errorf("Service %+v does not select port %s of %v", s, spec.Ports[0].Name, labels)
		}
	}
	for _, p := range []kubeProbe{cmp.Or(spec.StartupProbe, spec.LivenessProbe), spec.LivenessProbe, spec.ReadinessProbe} {
		if p.HTTPGet.Port != spec.Ports[0].Name {
			t.Errorf("probe %+v does not use port %s", p, spec.Ports[0].Name)
		}
	}
	for _, file := range []string{workloadFile, budgetFile} {
		if got := readYAML[kubeObject[struct{ Selector kubeSelector }]](t, dir+file)[0].Spec.Selector.MatchLabels; !maps.Equal(got, labels) {
			t.Errorf("%s selects %v, want %v", dir+file, got, labels)
		}
	}
	return workload
}

func TestDeploy_Kubernetes(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	set := readYAML[kubeObject[kubeWorkload]](t, "kubernetes/statefulset.yaml")[0]
	namespace := readYAML[struct{ Namespace string }](t, "kubernetes/kustomization.yaml")[0].Namespace
	spec, mode := set.Spec.Template.Spec.Containers[0], set.Spec.Template.Spec.Volumes[0].Secret.DefaultMode
	var pods []*container
	for i := range set.Spec.Replicas + 1 {
		pods = append(pods, newPod(set, namespace, i))
	}
	e, steps, dir := newEngine(t, pods), deploySteps(t, "Kubernetes"), t.TempDir()
	e.issueCertificate(steps, dir, mode)

	t.Log("a pod that waits for the others is alive, but not ready")
	pods[0].start()
	first := pods[0].probe(spec.StartupProbe, http.StatusOK)
	check(t, first.VerifyHostname(findIn(t, steps, "Clients connect to `(.*?):")))
	pods[0].probe(spec.LivenessProbe, http.StatusOK)
	pods[0].probe(spec.ReadinessProbe, http.StatusServiceUnavailable)
	bootstrapCluster(t, pods[:3], steps)

	t.Log("back up and compact in a pod")
	backup := pods[0].command(strings.Fields(findIn(t, steps, `-- dmt (backup .*?) >`) + "/")) // only a path with a slash is mapped
	backup.Env = append(backup.Env, "TMPDIR="+pods[0].root+"/tmp")                             // the image has none
	if out, err := backup.Output(); err != nil || len(out) == 0 {
		t.Errorf("%v writes %d bytes: %v", backup, len(out), err)
	}
	pods[0].exec(findIn(t, steps, "-- (dmt compact .*?)`"), "dmt-2")

	t.Log("renew the certificate")
	e.issueCertificate(steps, dir, mode)
	check(t, await("the renewed certificate", func() error {
		if pods[0].probe(spec.ReadinessProbe, http.StatusOK).Equal(first) {
			return errors.New("the old one is in use")
		}
		return nil
	}))

	t.Log("scale up and down")
	pods[3].start()
	pods[3].probe(spec.ReadinessProbe, http.StatusOK)
	pods[3].awaitValues()
	pods[3].stop()
	pods[0].exec("dmt remove dmt-3", "removed")

	t.Log("replace a lost volume")
	pods[2].stop()
	pods[2].newVolume()
	pods[2].start()
	pods[2].probe(spec.ReadinessProbe, http.StatusServiceUnavailable)
	pods[0].exec("dmt remove dmt-2", "removed")
	pods[2].probe(spec.ReadinessProbe, http.StatusOK)
	pods[2].awaitValues()

	t.Log("a pod without a quorum is alive, but not ready")
	pods[2].stop()
	pods[1].stop()
	pods[0].probe(spec.ReadinessProbe, http.StatusServiceUnavailable)
	pods[0].probe(spec.LivenessProbe, http.StatusOK)
}
