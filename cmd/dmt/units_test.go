package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestUnits_RunCommandsThatExist(t *testing.T) {
	units, err := filepath.Glob("../../docs/systemd/*.service")
	if err != nil || len(units) == 0 {
		t.Fatalf("no units in docs/systemd: %v", err)
	}
	for _, unit := range units {
		text, err := os.ReadFile(unit)
		if err != nil {
			t.Fatal(err)
		}
		_, command, ok := strings.Cut(string(text), "\nExecStart=/usr/local/bin/")
		if !ok {
			t.Errorf("%s starts nothing in /usr/local/bin", unit)
			continue
		}
		command, _, _ = strings.Cut(command, "\n")
		checkCommand(t, unit, command)
	}
}

func TestUnits_StopWithTheirPackage(t *testing.T) {
	script, err := os.ReadFile("../../.ci/package/preremove.sh")
	check(t, err)
	units, err := filepath.Glob("../../docs/systemd/*.service")
	check(t, err)
	for _, unit := range units {
		if name := filepath.Base(unit); !slices.Contains(strings.Fields(string(script)), name) {
			t.Errorf("preremove.sh does not disable %s", name)
		}
	}
}

func TestUnits_HaveTheSandboxOfTheMember(t *testing.T) {
	sandbox := findIn(t, readDoc(t, "systemd/dmt.service"), `(?s)\n(CapabilityBoundingSet=.*?\n)\n`)
	for _, name := range []string{"dmt-agent.service", "dmt-gateway.service"} {
		unit := readDoc(t, "systemd/"+name)
		for line := range strings.Lines(sandbox) {
			if !strings.Contains(unit, "\n"+line) {
				t.Errorf("%s lacks %s", name, line)
			}
		}
	}
}
