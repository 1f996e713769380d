package member

import (
	"cmp"
	"errors"
	"math"
	"os"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/distributed-median-tracker/dmt/internal/base/procmem"
	"github.com/distributed-median-tracker/dmt/internal/server"
)

const (
	// fullMemoryBytes is the memory for which the default buffers are sized.
	fullMemoryBytes = 1 << 30

	// minMemoryBytes is the smallest memory limit that leaves room for the largest requests. A
	// lower limit causes a warning.
	minMemoryBytes = 512 << 20

	// softLimitPercent is the share of a cgroup's memory limit given to the Go runtime. The rest is
	// for the executable, socket buffers and the page cache, which the cgroup also counts.
	softLimitPercent = 80

	// headsPerLimit sets the head size that triggers a flush: the memory limit divided by this
	// number. With a slow disk, two heads exist at once, and each can grow to four times that size.
	headsPerLimit = 16

	// assembliesPerLimit sets the budget for the assembly of classic histograms: the memory limit, or
	// the machine's memory, divided by this number. The garbage collector can double the actual use.
	assembliesPerLimit = 8

	// fullAssemblyBytes is the least such budget of a member that has three times as much memory. It holds
	// 120,000 histograms of 17 buckets.
	fullAssemblyBytes = 256 << 20

	// connectionsPercent is the share of the memory limit, or of the machine's memory, that client
	// connections may take by default. Clients beyond it reconnect for each request, which costs CPU time.
	connectionsPercent = 30

	// queryBudgetsPerLimit sets the default budget of queries likewise: that memory divided by this
	// number. One query can exceed the budget, up to a part of server.Options.ProcessMemoryBytes.
	queryBudgetsPerLimit = 4
)

// LimitMemory adapts the process and o to the memory limit of the cgroup or to
// GOMEMLIMIT, whichever is lower. Call it before server.Start.
func LimitMemory(o *server.Options) { limitMemory(o, memlimit.FromCgroup, memlimit.FromSystem) }

func limitMemory(o *server.Options, cgroupLimit, machineMemory func() (uint64, error)) {
	limit := debug.SetMemoryLimit(-1) // a negative argument reads the limit without changing it
	hardLimit := uint64(math.MaxUint64)
	switch cgroup, err := cgroupLimit(); {
	case err == nil:
		hardLimit = cgroup
		limit = int64(min(uint64(limit), cgroup))
		if os.Getenv("GOMEMLIMIT") == "" {
			debug.SetMemoryLimit(limit / 100 * softLimitPercent)
		}
	case !errors.Is(err, memlimit.ErrNoLimit) && !errors.Is(err, memlimit.ErrNoCgroup) && !errors.Is(err, memlimit.ErrCgroupsNotSupported):
		o.Logger.Warn("cannot read the memory limit of the cgroup; set GOMEMLIMIT if there is one", "error", err)
	}
	if total, err := machineMemory(); err == nil { // it fails only on systems that do not state their memory
		hardLimit = min(hardLimit, total)
	}

	available := min(uint64(limit), hardLimit)
	if available < math.MaxInt64 {
		o.AssemblyBytes = int(min(max(available, minMemoryBytes/2)/assembliesPerLimit, math.MaxInt/4))
		if available >= 3*fullAssemblyBytes {
			o.AssemblyBytes = max(o.AssemblyBytes, fullAssemblyBytes)
		}
		o.ConnectionBytes = int64(available / 100 * connectionsPercent)
		o.QueryMemoryBytes = cmp.Or(o.QueryMemoryBytes, int64(available/queryBudgetsPerLimit))
		o.ProcessMemoryBytes = int64(min(uint64(limit), hardLimit/100*softLimitPercent))
		procmem.SetLimit(o.ProcessMemoryBytes)
	}
	if limit == math.MaxInt64 {
		return
	}
	o.Logger.Info("memory is limited", "limit_bytes", limit, "soft_limit_bytes", debug.SetMemoryLimit(-1))
	if limit < minMemoryBytes {
		o.Logger.Warn("large requests may exceed the memory limit; raise it", "limit_bytes", limit, "minimum_bytes", minMemoryBytes)
	}
	if limit < fullMemoryBytes {
		// never shrink the request buffers so far that a valid request cannot fit
		limit = max(limit, minMemoryBytes/2)
		o.MemoryScale = float64(limit) / fullMemoryBytes
		o.Raft.Storage.HeadLimit = limit / headsPerLimit
	}
}
