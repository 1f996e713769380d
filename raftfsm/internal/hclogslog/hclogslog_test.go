package hclogslog

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Errors become rate-limited warnings, and lower levels become debug output.
func TestLogger_MapsLevelsAndLimitsRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		level := new(slog.LevelVar)
		l := New(slog.New(slog.NewJSONHandler(&out, &slog.HandlerOptions{Level: level})), "raft")
		lines := func() (all []map[string]any) {
			t.Helper()
			for d := json.NewDecoder(&out); d.More(); {
				var m map[string]any
				if err := d.Decode(&m); err != nil {
					t.Fatal(err)
				}
				all = append(all, m)
			}
			return all
		}
		l.Info("not for operators")
		l.Warn("nor this")
		l.Log(hclog.Off, "never")
		for range 3 {
			l.Error("failed to heartbeat to", "peer", "b", "backoff time", hclog.Fmt("%d ms", 20))
		}
		got := lines()
		if len(got) != 1 || got[0]["level"] != "WARN" || got[0]["msg"] != "failed to heartbeat to" || got[0]["peer"] != "b" || got[0]["backoff time"] != "20 ms" || got[0]["from"] != "raft" {
			t.Errorf("at info: %v, want the error once, as a warning", got)
		}
		time.Sleep(repeatInterval) // fake time
		l.Error("failed to heartbeat to", "peer", "b")
		if got := lines(); len(got) != 1 {
			t.Errorf("after %v: %v, want the error again", repeatInterval, got)
		}
		level.Set(slog.LevelDebug)
		l.With("term", 7).Info("now they are")
		if got := lines(); len(got) != 1 || got[0]["level"] != "DEBUG" || got[0]["term"] != 7.0 {
			t.Errorf("at debug: %v", got)
		}
	})
}
