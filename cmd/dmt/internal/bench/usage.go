package bench

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// resourceUsage is the cumulative CPU time and disk writes of a local cluster. It is available only
// on Linux, from /proc.
type resourceUsage struct {
	takenAt             time.Time
	membersCPUTime      time.Duration // CPU time of all members together
	generatorCPUTime    time.Duration // CPU time of this process, which generates the load
	deviceWrittenBytes  uint64        // bytes written to the block device by all processes
	membersWrittenBytes uint64        // bytes written to disk by all members together
	memberCount         int           // number of members measured; 0 if the usage is unknown
}

func (b *scenarioRun) readResourceUsage() resourceUsage {
	u := resourceUsage{takenAt: time.Now()}
	if b.localCluster == nil {
		return u
	}
	for _, m := range b.localCluster.members {
		if m.cmd == nil {
			continue
		}
		proc := fmt.Sprintf("/proc/%d/", m.cmd.Process.Pid)
		cpu, err := processCPU(m.cmd.Process.Pid)
		written, werr := readProcField(proc+"io", "write_bytes")
		if err != nil || werr != nil {
			return resourceUsage{} // this system does not provide the counters
		}
		u.membersCPUTime, u.membersWrittenBytes, u.memberCount = u.membersCPUTime+cpu, u.membersWrittenBytes+written, u.memberCount+1
	}
	var err error
	if u.generatorCPUTime, err = processCPU(os.Getpid()); err != nil {
		return resourceUsage{}
	}
	u.deviceWrittenBytes = deviceWrittenBytes(b.localCluster.dir)
	return u
}

// readProcField returns the number that follows "name:" in a /proc file.
func readProcField(path, name string) (uint64, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, name+":"); ok {
			return strconv.ParseUint(strings.Fields(rest)[0], 10, 64)
		}
	}
	return 0, fmt.Errorf("%s has no field %s", path, name)
}

// reportUsage reports the CPU time and disk writes of a load, as the difference between two
// readings. No other load may have run between the readings.
func (b *scenarioRun) reportUsage(before, after resourceUsage, result *loadResult) {
	if before.memberCount == 0 || before.memberCount != after.memberCount {
		return
	}
	n := float64(after.memberCount)
	payload := float64(result.sketchCount) * b.meanSketchBytes
	elapsed := after.takenAt.Sub(before.takenAt).Seconds()
	cpu := after.membersCPUTime - before.membersCPUTime
	b.reportResult("member_cpu", cpu.Seconds()*1e6/float64(result.sketchCount), "us/sketch", "all %d members together, %.2f cores", after.memberCount, cpu.Seconds()/elapsed)
	own := after.generatorCPUTime - before.generatorCPUTime
	b.reportResult("generator_cpu", own.Seconds()*1e6/float64(result.sketchCount), "us/sketch", "bench itself, %.2f cores", own.Seconds()/elapsed)
	if device := after.deviceWrittenBytes - before.deviceWrittenBytes; device > 0 && before.deviceWrittenBytes > 0 {
		b.reportResult("device_written", float64(device)/n/payload, "B/B", "bytes written to the disk by all processes, per byte of sketches and per member")
	}
	b.reportResult("member_written", float64(after.membersWrittenBytes-before.membersWrittenBytes)/n/payload, "B/B", "the same from the kernel's per-process counters, which count whole dirtied pages")
}
