//go:build stack && linux

package stacktest

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

var (
	importDays       = flag.Int("dmt.days", 30, "roll-outs in BenchmarkImport")
	importHistograms = flag.Int("dmt.histograms", 20_000, "histograms of each roll-out")
	importScrapes    = flag.Int("dmt.scrapes", 3, "scrapes of each histogram")
	importInterval   = flag.Duration("dmt.every", 7*time.Hour, "time between these scrapes")
	importClassic    = flag.Bool("dmt.classic", false, "import classic histograms instead of native ones")
	importResolution = flag.String("dmt.resolution", "", "the --resolution of the import")
)

// BenchmarkImport gives three members a history, by "dmt import" or by remote write. Run it once, with
// -benchtime 1x. The members have the soft limit of a container with 1 GiB.
func BenchmarkImport(b *testing.B) {
	r := rollOuts{"shop_seconds", *importDays, *importHistograms, *importScrapes, *importInterval, *importClassic}

	b.Run("import", func(b *testing.B) {
		from := startPrometheusWith(b, r)
		measureBackfill(b, r, func(leader *process) {
			cmd := r.importCommand(from.process, leader)
			if *importResolution != "" {
				cmd.Args = append(cmd.Args, "--resolution", *importResolution)
			}
			cmd.Stderr = b.Output()
			if err := cmd.Start(); err != nil {
				b.Fatal(err)
			}

			stop := trackPeak(func() float64 { return anonymousMiB(cmd.Process.Pid) })
			err := cmd.Wait()
			b.ReportMetric(stop(), "command-MiB")
			if err != nil {
				b.Fatal(err)
			}
		})
	})
	b.Run("remote-write", func(b *testing.B) { measureBackfill(b, r, r.send) })
}

func measureBackfill(b *testing.B, r rollOuts, backfill func(leader *process)) {
	c := startCluster(b)
	c.waitForLeader(1)
	for _, m := range c.members {
		m.kill()
		m.args = append([]string{"env", "GOMEMLIMIT=819MiB", lookPath(b, "dmt")}, m.args[1:]...)
		m.start()
	}
	leader, follower := c.waitForLeader(1)

	stopMemory := trackPeak(func() (most float64) {
		for _, m := range c.members {
			most = max(most, anonymousMiB(m.cmd.Process.Pid))
		}
		return most
	})
	defer stopMemory()

	var liveValues float64
	stopWriter := trackPeak(func() float64 {
		liveValues++
		began := time.Now()
		if _, err := c.client.AddValues(b.Context(), "live", "a", []int64{1}, nil, ""); err != nil {
			b.Error(err)
		}
		return time.Since(began).Seconds()
	})
	defer stopWriter()

	began := time.Now()
	backfill(leader)
	b.ReportMetric(float64(r.points())/time.Since(began).Seconds(), "points/s")
	b.ReportMetric(stopWriter(), "longest-wait-s")

	time.Sleep(20 * time.Second) // the members assemble and flush the rest
	var seconds float64
	for _, m := range c.members {
		seconds += m.sumMetric("process_cpu_seconds_total")
	}
	b.ReportMetric(1e6*seconds/float64(r.points()), "members-µs/point")
	b.ReportMetric(stopMemory(), "member-MiB")

	if got := follower.sumMetric("dmt_store_values_total") - liveValues; got != float64(r.values()) {
		b.Errorf("the cluster has %.0f values, want %d", got, r.values())
	}
}

func lookPath(b *testing.B, program string) string {
	path, err := exec.LookPath(program)
	if err != nil {
		b.Fatal(err)
	}
	return path
}

// trackPeak measures ten times a second until stop is called, which returns the largest result.
func trackPeak(measure func() float64) (stop func() float64) {
	var peak float64
	end := progress.Every(100*time.Millisecond, func() { peak = max(peak, measure()) })
	return func() float64 {
		end()
		return peak
	}
}

// anonymousMiB returns the resident memory of a process without its mapped files, or 0 once it has ended.
func anonymousMiB(pid int) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "RssAnon:")

	var kib float64
	_, _ = fmt.Sscan(rest, &kib)
	return kib / 1024
}
