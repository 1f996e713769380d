package bench

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/window"
)

var (
	agedFlag = flag.String("aged", "", "in BenchmarkDrill: absolute path of a directory that dmt bench fleet --classic --age has kept")
	skipFlag = flag.String("skip-steps", "^$", "in BenchmarkDrill: regexp of the steps to omit")
)

const (
	drillMemoryBytes = 1 << 30
	// drillPatience bounds each wait, so that a step fails instead of hanging.
	drillPatience = 20 * time.Minute
)

// BenchmarkDrill runs the commands of a bad day against three aged members with 1 GiB each, while a fleet
// sends, dashboards reload, and a writer adds values to another name. For each command, it prints the peak
// memory of the members and of the command, and the writer's longest wait. It fails if a member dies or a
// count is wrong.
func BenchmarkDrill(b *testing.B) {
	if *binariesFlag == "" || *agedFlag == "" {
		b.Skip("needs -dmt and -aged")
	}
	for binary := range strings.SplitSeq(*binariesFlag, ",") {
		b.Run(filepath.Base(binary), func(b *testing.B) { runDrill(b, binary) })
	}
}

// drill is one run of BenchmarkDrill.
type drill struct {
	*testing.B
	cluster *localCluster
	binary  string
	fleet   fleet.Config
	client  *client.Client
	load    *drillLoad
	skipped *regexp.Regexp
}

func (d *drill) check(err error) {
	d.Helper()
	if err != nil {
		d.Fatal(err)
	}
}

func runDrill(b *testing.B, binary string) {
	d := &drill{B: b, binary: binary, cluster: &localCluster{dir: b.TempDir()}, skipped: regexp.MustCompile(*skipFlag)}
	defer func() { d.check(d.cluster.close()) }()
	b.Setenv("GOMEMLIMIT", "819MiB") // as a member sets it in a container of that size
	b.ReportMetric(0, "ns/op")

	manifest, err := os.ReadFile(filepath.Join(*agedFlag, manifestFile))
	d.check(errors.Join(err, json.Unmarshal(manifest, &d.fleet)))
	addrs, err := loopback.FreeAddrs(clusterSize)
	d.check(err)
	for _, addr := range addrs {
		d.addMember(addr)
	}
	d.client, err = client.New(addrs, client.Options{})
	d.check(err)
	defer func() { d.check(d.client.Close(b.Context())) }()

	fmt.Printf("%-28s %4s %7s %10s %11s %10s %10s\n", "step", "exit", "wall s", "member MiB", "command MiB", "wait CPU s", "wait s")
	members := d.cluster.members
	d.run("restore", "restore", filepath.Join(*agedFlag, member.Name(0), "group-0", "state.db"), "--dir", members[0].dir, "--id", members[0].name, "--new-cluster")
	d.check(members[0].start())
	d.check(d.cluster.waitForVoters(b.Context(), 1, drillPatience))

	d.load = startDrillLoad(b.Context(), addrs, d.fleet)
	defer d.load.stop()
	for i, m := range members[1:] {
		d.measure("join", func() commandResult {
			d.check(m.start("--join", addrs[0]))
			d.check(d.cluster.waitForVoters(b.Context(), i+2, drillPatience))
			return d.execute("join", m.addr)
		})
	}

	d.operate()
	d.repair()
	d.run("verify", "verify")
	d.loseAMember()
	d.loseTheQuorum()
	d.removeWholeName()

	written := d.load.stop()
	if got := d.count(writerMetric, window.Span{}); got != written {
		d.Errorf("the writer's name has %d values, want %d", got, written)
	}
}

func (d *drill) addMember(addr string) {
	name := member.Name(len(d.cluster.members))
	m := &memberProcess{name: name, addr: addr, dir: filepath.Join(d.cluster.dir, name), binary: "prlimit"}
	m.flags = []string{
		fmt.Sprint("--data=", drillMemoryBytes), d.binary, "serve", "--id", name, "--dir", m.dir, "--addr", addr,
		"--query-memory", "256MiB", "--log-level", "warn",
	}
	d.cluster.members = append(d.cluster.members, m)
}

func (d *drill) operate() {
	for _, command := range [][]string{{"status"}, {"members"}, {"clock"}, {"usage"}, {"retention"}, {"token", "list"}, {"transfer"}} {
		d.run(strings.Join(command, " "), command...)
	}

	backup := filepath.Join(d.cluster.dir, "backup.db")
	d.run("backup", "backup", backup)
	d.run("inspect", "inspect", backup)
	d.run("compact", "compact", "--all")
	d.run("retention limit, narrow", "retention", "limit", "debug_*", "7d", "--yes")
	d.run("retention limit, wide", "retention", "limit", d.fleet.Name, "300d", "--yes")
}

// repair removes values, and checks the count of one service for each command. A pod has 50 label sets. With
// the first column of sizing, a service has had 91,250, and each pattern selects 89,600 of all services.
func (d *drill) repair() {
	all := d.fleet.Name + "{*}"

	node := d.nodeOfPastPod(1)
	hidden := d.remove("quarantine, one node", 1, node, "quarantine", all, "--node", node, "--allow-coarsening")
	d.release("release, one node", 1, hidden, all, "--node", node)

	d.remove("delete, one pod", 2, d.nodeOfPastPod(2), "delete", d.selectorOfPastPod(2))
	node = d.nodeOfPastPod(3)
	d.remove("delete, one node", 3, node, "delete", all, "--node", node)
	d.remove("delete, service", 4, "*", "delete", d.selectorOf(4))

	const someAddresses, otherAddresses = "*10.255.16[0-6].*", "*10.255.17[0-6].*"
	hidden = d.remove("quarantine, node pattern", 5, someAddresses, "quarantine", all, "--node", someAddresses, "--allow-coarsening")
	d.release("release, node pattern", 5, hidden, all, "--node", someAddresses)
	d.remove("delete, node pattern", 6, otherAddresses, "delete", all, "--node", otherAddresses)
}

func (d *drill) selectorOfPastPod(service int) string {
	return fmt.Sprintf("%s{pod=%q,*}", d.fleet.Name, fleet.Service(service)+"-d100-0")
}

func (d *drill) nodeOfPastPod(service int) string {
	answer, err := d.client.Query(d.Context(), window.Query{Metric: window.Metric(d.selectorOfPastPod(service)), Span: d.past(), ByNode: true})
	d.check(err)
	return answer.Results[0].Node
}

func (d *drill) removeWholeName() {
	d.remove("delete, whole name", 7, "*", "delete", d.fleet.Name+"{*}")
}

// loseAMember kills a follower, and does not replace it.
func (d *drill) loseAMember() {
	if d.skipped.MatchString("remove") {
		return
	}

	lost, err := d.cluster.findFollower(d.Context())
	d.check(errors.Join(err, lost.kill()))
	d.run("salvage", "salvage", lost.dir, "--yes")
	d.run("remove", "remove", lost.name)
}

// loseTheQuorum recovers the leader as the only member. The writer waits until it runs again.
func (d *drill) loseTheQuorum() {
	if d.skipped.MatchString("recover") {
		return
	}

	survivor, err := d.cluster.findLeader(d.Context())
	d.check(err)
	for _, m := range d.cluster.members {
		d.check(m.kill())
	}

	d.measure("recover", func() commandResult {
		result := d.execute("recover", "--dir", survivor.dir)
		if result.exitCode != 0 {
			d.Fatalf("recover: %s", result.output)
		}

		d.check(survivor.start())
		d.check(d.cluster.waitForVoters(d.Context(), 1, drillPatience))
		return result
	})
}

func (d *drill) selectorOf(service int) string {
	return fmt.Sprintf("%s{job=%q,*}", d.fleet.Name, fleet.Service(service))
}

// past returns whole days that neither the live fleet nor the retention rule changes.
func (d *drill) past() window.Span {
	today := window.Day.Floor(d.fleet.Begin)
	return window.Span{From: today - 290*int64(window.Day), To: today}
}

// remove runs a delete or quarantine that takes the values of some nodes from a service, and checks its count.
// It returns the number of values that the service has lost.
func (d *drill) remove(step string, service int, nodes string, args ...string) (removed int64) {
	if d.skipped.MatchString(step) {
		return 0
	}

	selected := d.count(d.selectorOf(service), d.past(), nodes)
	if selected == 0 {
		d.Fatalf("%s: the aged fleet has no values of %s", step, nodes)
	}
	return -d.change(step, service, -selected, args...)
}

func (d *drill) release(step string, service int, hidden int64, args ...string) {
	if !d.skipped.MatchString(step) {
		d.change(step, service, hidden, append([]string{"release", "--allow-coarsening"}, args...)...)
	}
}

// change runs a command that must change the count of a service by want, or else fail and change nothing. It
// returns the change.
func (d *drill) change(step string, service int, want int64, args ...string) int64 {
	before := d.count(d.selectorOf(service), d.past())
	var got int64
	result := d.measure(step, func() commandResult {
		result := d.execute(append(args, "--yes")...)
		got = d.count(d.selectorOf(service), d.past()) - before // it waits until the command has ended
		return result
	})

	if got != want && (result.exitCode == 0 || got != 0) {
		d.Errorf("%s has changed the count by %d, want %d", step, got, want)
	}
	return got
}

func (d *drill) count(selector string, span window.Span, nodes ...string) (count int64) {
	d.Helper()
	d.check(d.cluster.pollUntilOrMemberExits(d.Context(), drillPatience, "count "+selector, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()

		answer, err := d.client.Query(ctx, window.Query{Metric: window.Metric(selector), Span: span, Nodes: nodes})
		if errors.Is(err, window.ErrUnknownMetric) || errors.Is(err, window.ErrNoData) {
			return nil
		}
		if err == nil && len(answer.Results) > 0 {
			count = int64(answer.Results[0].Count)
		}
		return err
	}))
	return count
}

// commandResult describes a finished command.
type commandResult struct {
	exitCode  int
	peakBytes int64 // including mapped files
	output    string
}

func (d *drill) execute(args ...string) commandResult {
	if !slices.Contains([]string{"restore", "inspect", "recover"}, args[0]) {
		args = append(args, "--addr", strings.Join(d.cluster.addrs(), ","))
	}

	ctx, cancel := context.WithTimeout(d.Context(), drillPatience)
	defer cancel()
	cmd := exec.CommandContext(ctx, d.binary, args...)

	// A command's peak memory begins with that of this process, which therefore keeps little of the output.
	output := new(stderrTail)
	cmd.Stderr = output
	err := cmd.Run()
	if cmd.ProcessState == nil {
		d.Fatal(err)
	}

	result := commandResult{exitCode: cmd.ProcessState.ExitCode(), output: output.String()}
	if usage, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage); ok {
		result.peakBytes = usage.Maxrss << 10
	}
	return result
}

func (d *drill) run(step string, args ...string) {
	if !d.skipped.MatchString(step) {
		d.measure(step, func() commandResult { return d.execute(args...) })
	}
}

// measure runs a step, and prints its row.
func (d *drill) measure(step string, run func() commandResult) commandResult {
	began := time.Now()
	stopWatching := d.load.watch(d.cluster)
	result := run()
	took := time.Since(began)
	worst := stopWatching()

	fmt.Printf("%-28s %4d %7.1f %10d %11d %10.2f %10.2f\n", step, result.exitCode, took.Seconds(),
		worst.memoryBytes>>20, result.peakBytes>>20, worst.waitCPU.Seconds(), worst.wait.Seconds())
	if result.exitCode != 0 {
		d.Errorf("%s: %s", step, result.output)
	}
	for _, m := range d.cluster.members {
		d.check(m.checkUnexpectedExit())
	}
	return result
}
