package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// The sessions of docs/gateway.md need several clusters. Their blocks are therefore not "console" blocks,
// which run against one.
func TestDocs_GatewayCommandsDoWhatTheySay(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	var sessions []session
	for _, b := range blocksOf(t, "../../docs/gateway.md") {
		if b.language == "shellsession" {
			sessions = append(sessions, b.sessions()...)
		}
	}
	dir := t.TempDir()
	_, stop, err := startCluster(dir, "--clusters", findIn(t, sessions[0].command, `^dmt local --clusters (\d+)`))
	check(t, err)
	t.Cleanup(func() { check(t, stop()) })
	var saved savedAddresses
	text, err := os.ReadFile(filepath.Join(dir, "local.json"))
	check(t, err)
	check(t, json.Unmarshal(text, &saved))
	for _, s := range sessions[1:] {
		for i, address := range saved.Addresses {
			s.command = strings.ReplaceAll(s.command, fmt.Sprint("127.0.0.1:", 7171+i), address)
		}
		run := func() error { return s.run(dir, saved.Addresses) }
		if err = run(); err != nil && healthCommand.MatchString(s.command) {
			err = awaitCommand("healthy clusters", run)
		}
		if err != nil {
			t.Error(err)
		}
	}
}
