package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestDeploy_Compose(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	type project struct {
		Services map[string]struct {
			Command, Ports, Volumes []string
			Environment             map[string]string
		}
	}
	image, steps := readDoc(t, "docker/Dockerfile"), deploySteps(t, "Compose")
	var members []*container
	for name, s := range readYAML[project](t, "docker/compose.yaml")[0].Services {
		c := &container{
			host: name, port: findIn(t, s.Ports[0], `:(\d+)$`), args: s.Command,
			dataPath: findIn(t, s.Volumes[0], `:(.*)`), tlsPath: findIn(t, s.Volumes[1], `:(.*):ro`),
		}
		if workdir := findIn(t, image, `WORKDIR (.*)\nVOLUME`); c.dataPath != workdir {
			t.Fatalf("%s mounts its volume at %s, want %s", name, c.dataPath, workdir)
		}
		for key, value := range s.Environment {
			c.env = append(c.env, key+"="+value)
		}
		members = append(members, c)
	}
	var words []string
	check(t, json.Unmarshal([]byte(findIn(t, image, `HEALTHCHECK .* CMD (.*)`)), &words))
	healthCheck := strings.Join(words, " ")

	newEngine(t, members).issueCertificate(steps, t.TempDir(), 0o400)
	bootstrapCluster(t, members, steps)
	for _, c := range members {
		c.exec(healthCheck, c.host)
		c.awaitValues()
	}
	for _, c := range members {
		c.stop()
	}
	if members[0].command(words[1:]).Run() == nil {
		t.Error("the health check of a stopped member succeeds")
	}
	members[0].start()
	members[0].exec(healthCheck, "no_leader")
}
