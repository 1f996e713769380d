package member

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/distributed-median-tracker/dmt/internal/base/procmem"
	"github.com/distributed-median-tracker/dmt/internal/server"
)

func TestLimitMemory(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	const unset = math.MaxInt64 >> 20
	type result struct {
		softMiB, headMiB int64
		processMiB       int64
		scale            float64
		assemblyMiB      int
		warns            bool
	}
	f := func(envMiB int64, cgroupMiB uint64, err error, want result) {
		t.Helper()
		t.Setenv("GOMEMLIMIT", "")
		debug.SetMemoryLimit(math.MaxInt64)
		if envMiB != unset {
			t.Setenv("GOMEMLIMIT", fmt.Sprint(envMiB<<20))
			debug.SetMemoryLimit(envMiB << 20)
		}
		var log strings.Builder
		o := server.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		limitMemory(&o, func() (uint64, error) { return cgroupMiB << 20, err }, func() (uint64, error) { return 16000 << 20, nil })
		got := result{debug.SetMemoryLimit(-1) >> 20, o.Raft.Storage.HeadLimit >> 20, o.ProcessMemoryBytes >> 20, o.MemoryScale, o.AssemblyBytes >> 20, strings.Contains(log.String(), "WARN")}
		if got != want {
			t.Errorf("GOMEMLIMIT %d MiB, cgroup %d MiB, %v: %+v, want %+v", envMiB, cgroupMiB, err, got, want)
		}
		if spare := procmem.SpareBytes(); spare <= 0 || spare > o.ProcessMemoryBytes {
			t.Errorf("SpareBytes = %d, want a part of %d", spare, o.ProcessMemoryBytes)
		}
	}
	f(unset, 0, memlimit.ErrNoLimit, result{softMiB: unset, processMiB: 12800, assemblyMiB: 2000})
	f(unset, 0, errors.New("unreadable"), result{softMiB: unset, processMiB: 12800, assemblyMiB: 2000, warns: true})
	f(unset, 2000, nil, result{softMiB: 1600, processMiB: 1600, assemblyMiB: 256})
	f(unset, 1024, nil, result{softMiB: 819, processMiB: 819, assemblyMiB: 256})
	f(unset, 512, nil, result{softMiB: 409, processMiB: 409, headMiB: 32, scale: 0.5, assemblyMiB: 64})
	f(unset, 100, nil, result{softMiB: 80, processMiB: 80, headMiB: 16, scale: 0.25, assemblyMiB: 32, warns: true})
	f(512, 2000, nil, result{softMiB: 512, processMiB: 512, headMiB: 32, scale: 0.5, assemblyMiB: 64})
	f(900, 512, nil, result{softMiB: 900, processMiB: 409, headMiB: 32, scale: 0.5, assemblyMiB: 64})
}
