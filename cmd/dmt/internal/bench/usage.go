package bench

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// usage is what the members of a local cluster took from the machine so far,
// as far as it tells: Linux does, in /proc.
type usage struct {
	at      time.Time
	cpu     time.Duration // of all of them
	own     time.Duration // of this process, which makes the load
	device  uint64        // bytes sent to the disk by everybody
	written uint64        // bytes sent to the disks by all of them
	members int           // that were looked at; 0: not known
}

func (b *bench) usage() usage {
	u := usage{at: time.Now()}
	if b.local == nil {
		return u
	}
	for _, m := range b.local.members {
		if m.cmd == nil {
			continue
		}
		proc := fmt.Sprintf("/proc/%d/", m.cmd.Process.Pid)
		cpu, err := processCPU(m.cmd.Process.Pid)
		written, werr := procField(proc+"io", "write_bytes")
		if err != nil || werr != nil {
			return usage{} // another system, which does not tell
		}
		u.cpu, u.written, u.members = u.cpu+cpu, u.written+written, u.members+1
	}
	var err error
	if u.own, err = processCPU(os.Getpid()); err != nil {
		return usage{}
	}
	u.device = deviceWritten(b.local.dir)
	return u
}

// procField reads the number behind "name:".
func procField(path, name string) (uint64, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, name+":"); ok {
			return strconv.ParseUint(strings.Fields(rest)[0], 10, 64)
		}
	}
	return 0, fmt.Errorf("%s: no %s", path, name)
}

// reportUsage reports the cost of a load. No other load may run between before and after.
func (b *bench) reportUsage(before, after usage, got *loaded) {
	if before.members == 0 || before.members != after.members {
		return
	}
	n := float64(after.members)
	payload := float64(got.sketches) * b.mean
	elapsed := after.at.Sub(before.at).Seconds()
	cpu := after.cpu - before.cpu
	b.report("member_cpu", cpu.Seconds()*1e6/float64(got.sketches), "us/sketch", "all %d members together, %.2f cores", after.members, cpu.Seconds()/elapsed)
	own := after.own - before.own
	b.report("generator_cpu", own.Seconds()*1e6/float64(got.sketches), "us/sketch", "bench itself, %.2f cores", own.Seconds()/elapsed)
	if device := after.device - before.device; device > 0 && before.device > 0 {
		b.report("device_written", float64(device)/n/payload, "B/B", "bytes to the disk by everybody on this machine, for each byte of sketches and member")
	}
	b.report("member_written", float64(after.written-before.written)/n/payload, "B/B", "the same as the kernel counts it for each member: pages that are written to, whole")
}
