package main

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// readYAML decodes the documents of a file in docs. It goes through JSON, which matches
// field names in any case.
func readYAML[T any](t *testing.T, name string) (documents []T) {
	t.Helper()
	for decoder := yaml.NewDecoder(strings.NewReader(readDoc(t, name))); ; {
		var tree any
		err := decoder.Decode(&tree)
		if errors.Is(err, io.EOF) {
			return documents
		}
		check(t, err)
		var document T
		text, err := json.Marshal(tree)
		check(t, errors.Join(err, json.Unmarshal(text, &document)))
		documents = append(documents, document)
	}
}

func readDoc(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/" + name)
	check(t, err)
	return string(text)
}

// findIn returns the first group of the first match of pattern.
func findIn(t *testing.T, text, pattern string) string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("no match of %s in:\n%s", pattern, text)
	}
	return match[1]
}

// deploySteps returns a section of docs/containers.md.
func deploySteps(t *testing.T, heading string) string {
	return findIn(t, readDoc(t, "containers.md"), `(?s)\n## `+heading+`\n(.*?)\n## `)
}

// runScript runs shell commands in dir, and fails the test at the first one that fails.
func runScript(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// issueCertificate runs the "dmt cert" commands of steps in dir, and mounts the files that
// steps name. A second call renews the certificate.
func (e *engine) issueCertificate(steps, dir string, mode os.FileMode) {
	var hosts, files []string
	for _, c := range e.containers {
		hosts = append(hosts, c.addr.Addr().String())
	}
	script := "test -d dmt-certs || " + findIn(e.t, steps, `((?:dmt cert .*\n)+)`)
	runScript(e.t, dir, strings.ReplaceAll(script, "127.0.0.1", strings.Join(hosts, " ")))
	for word := range strings.FieldsSeq(steps) {
		if strings.HasPrefix(word, "dmt-certs/") {
			files = append(files, filepath.Join(dir, word))
		}
	}
	for _, c := range e.containers {
		c.mountSecret(files, mode)
	}
}

// bootstrapCluster starts three members, creates the first token with the command in steps, and
// adds values.
func bootstrapCluster(t *testing.T, members []*container, steps string) {
	for _, c := range members {
		if c.cmd == nil {
			c.start()
		}
	}
	members[0].exec("dmt status", "3, 3 of them voters, 3 reachable")
	members[0].exec(findIn(t, steps, `(dmt token reset .*) >`), "is now valid")
	members[1].exec("dmt add latency_us 12 15 900 --node web-1", "counted 3")
}

// awaitValues waits until the container's local state has the values added by bootstrapCluster.
func (c *container) awaitValues() { c.exec("dmt query latency_us --read stale -o csv", ",3,12,900,") }

func TestDeploy_SizesAgreeWithTheManual(t *testing.T) {
	table := readDoc(t, "performance.md")
	memory := findIn(t, table, `memory to provide\*\* \| (\d+) GiB`)
	volume := findIn(t, table, `volume for a year\*\* \| (\d+) GiB`)

	f := func(file, pattern, want string) {
		t.Helper()
		if got := findIn(t, readDoc(t, file), pattern); got != want {
			t.Errorf("%s has %s GiB at %s, want the %s GiB of the sizing table", file, got, pattern, want)
		}
	}
	f("docker/compose.yaml", `mem_limit: (\d+)g`, memory)
	f("kubernetes/statefulset.yaml", `cpu: .*\s+memory: (\d+)Gi`, memory)
	f("kubernetes/statefulset.yaml", `limits:\s+memory: (\d+)Gi`, memory)
	f("kubernetes/statefulset.yaml", `storage: (\d+)Gi`, volume)
	f("containers.md", `gets (\d+) GiB of memory`, memory)
	f("containers.md", `volume of (\d+) GiB`, volume)
}

func TestDeploy_ImageHasRootCertificates(t *testing.T) {
	// This is the first file in which Go looks for them on Linux.
	findIn(t, readDoc(t, "docker/Dockerfile"), `(?s)FROM scratch.*COPY --from=build \S+ (/etc/ssl/certs/ca-certificates\.crt)\n`)
}

func TestDeploy_ImageHasZoneFiles(t *testing.T) {
	// This is the first directory in which Go looks for them on Linux.
	findIn(t, readDoc(t, "docker/Dockerfile"), `(?s)apt-get install [^\n]* tzdata .*FROM scratch.*COPY --from=build \S+ (/usr/share/zoneinfo)\n`)
}

// A tag with a patch number would miss the security fixes of later ones.
func TestDeploy_ImageHasTheNewestPatchOfGo(t *testing.T) {
	got := findIn(t, readDoc(t, "docker/Dockerfile"), `FROM golang:([\d.]+)`)
	if want := findIn(t, readDoc(t, "../go.mod"), `\ngo (\d+\.\d+)`); got != want {
		t.Errorf("the image is built with golang:%s, want %s", got, want)
	}
}

func TestDeploy_PackageDependsOnZoneFiles(t *testing.T) {
	findIn(t, readDoc(t, "../.ci/release"), `depends: \[.*(tzdata)`)
}
