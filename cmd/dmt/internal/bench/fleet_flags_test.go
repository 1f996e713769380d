package bench

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
)

func TestMemberFlags_LeaveRoomForARollOut(t *testing.T) {
	manifest, err := json.Marshal(fleetManifest{
		Config: fleet.Config{Name: "m", Series: 800_000, Pods: 1, LifetimeSeconds: 1},
		Totals: fleet.Totals{Points: 1},
	})
	if err != nil {
		t.Fatal(err)
	}
	kept := t.TempDir()
	if err := os.WriteFile(filepath.Join(kept, manifestFile), manifest, 0o600); err != nil {
		t.Fatal(err)
	}

	for want, o := range map[string]*fleetOptions{
		"":                      {seriesCount: 100_000},
		"--max-streams 3000000": {seriesCount: 1_000_000},
		"--max-streams 2400000": {seriesCount: 20_000, dirWithDataToReuse: kept},
	} {
		flags, err := o.memberFlags()
		if got := strings.Join(flags, " "); err != nil || got != want {
			t.Errorf("memberFlags = %q, %v, want %q", got, err, want)
		}
	}
}
