package bench

import (
	"fmt"
	"sync"
	"time"
)

// memoryUsage is the resident memory of a member process.
type memoryUsage struct {
	residentBytes  uint64 // resident memory, including pages of memory-mapped files
	anonymousBytes uint64 // resident memory excluding file pages, because the kernel can reclaim those
}

// memoryPollInterval is how often the members' memory is sampled. It is short enough to catch the
// peaks, because they are caused by flushes, which last longer than the interval.
const memoryPollInterval = 100 * time.Millisecond

// watchMemory starts sampling the memory of the local members. The returned function stops the
// sampling and returns the peak of any member, or zeros if that is unknown.
func (b *scenarioRun) watchMemory() func() memoryUsage {
	if b.localCluster == nil {
		return func() memoryUsage { return memoryUsage{} }
	}
	var maximum memoryUsage
	var watching sync.WaitGroup
	stop := make(chan struct{})
	watching.Go(func() {
		every := time.NewTicker(memoryPollInterval)
		defer every.Stop()
		for {
			now := b.localCluster.maxMemberMemory()
			maximum.residentBytes, maximum.anonymousBytes = max(maximum.residentBytes, now.residentBytes), max(maximum.anonymousBytes, now.anonymousBytes)
			select {
			case <-every.C:
			case <-stop:
				return
			}
		}
	})
	return func() memoryUsage {
		close(stop)
		watching.Wait()
		return maximum
	}
}

// maxMemberMemory returns the largest current memory usage of any member.
func (c *localCluster) maxMemberMemory() (maximum memoryUsage) {
	for _, m := range c.members {
		if m.cmd == nil {
			continue
		}
		status := fmt.Sprintf("/proc/%d/status", m.cmd.Process.Pid)
		all, err := readProcField(status, "VmRSS")
		own, oerr := readProcField(status, "RssAnon")
		if err != nil || oerr != nil {
			continue // the system has no /proc, or the process has just exited
		}
		maximum.residentBytes, maximum.anonymousBytes = max(maximum.residentBytes, all<<10), max(maximum.anonymousBytes, own<<10)
	}
	return maximum
}

func (b *scenarioRun) reportPeakMemory(maximum memoryUsage) {
	if maximum.residentBytes == 0 {
		return
	}
	b.reportResult("member_resident", float64(maximum.residentBytes)/(1<<20), "MiB", "peak memory of the largest member, including memory-mapped file pages")
	b.reportResult("member_own", float64(maximum.anonymousBytes)/(1<<20), "MiB", "the same without the file pages, which the system can reclaim")
}
