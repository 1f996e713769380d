package raftfsm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// epochAlarms returns the alarms about other epochs. The members of one side use the same text, so that
// the leader's status shows it once.
func (n *Node) epochAlarms() []Alarm {
	ours, records := n.Identity().History, n.epochs.list()
	if isUndone(records, ours) {
		return []Alarm{{alarmSplitCluster, "the restore or recovery of this cluster was undone, so it rejects values: stop its members, " +
			`run "dmt salvage DIR" against the old members, and start with an empty directory and --join; ` + keepDirAdvice + "; " +
			`to keep this cluster after all, run "dmt backup" here and restore that backup`}}
	}

	var alarms []Alarm
	var earlier []sighting
	for _, s := range n.epochs.recentSightings() {
		switch {
		case s.History < ours:
			earlier = append(earlier, s)
		case isUndone(records, s.History) && !isUndone(s.LaterEpochs, s.History):
			alarms = append(alarms, Alarm{alarmSplitCluster, fmt.Sprintf("%s at %s still accepts values, although its restore or recovery was undone: "+
				"stop it, %s", s.ID, s.Address, salvageAdvice)})
		}
	}

	// An epoch between two others must not advise keeping itself.
	switch later := n.supersedingEpochs(); {
	case len(later) > 0:
		alarms = append(alarms, Alarm{alarmSplitCluster, n.describeLaterEpochs(later)})
	case len(earlier) > 0:
		alarms = append(alarms, Alarm{alarmSplitCluster, n.describeEarlierEpochs(earlier)})
	}
	return alarms
}

// describeLaterEpochs returns the alarm of the old side, which lasts while the restored members are absent.
// The records are sorted.
func (n *Node) describeLaterEpochs(records []LaterEpoch) string {
	servers := n.currentServers()
	mayBeCopy := !slices.ContainsFunc(records, func(e LaterEpoch) bool { return !e.Outsider || roster.Index(servers, e.Member) < 0 })

	var places, members, restoredIDs []string
	for i, e := range records {
		places = append(places, fmt.Sprintf("%s at %s (%s)", e.Member, e.Address, describeEpoch(e.History)))
		members = append(members, e.Member)
		if i == 0 || e.History != records[i-1].History { // one removal undoes a whole epoch
			restoredIDs = append(restoredIDs, e.Member)
		}
	}

	others := slices.DeleteFunc(servers, func(s raft.Server) bool { return n.wasRestored(s.ID) })
	addrs := lists.Map(others, func(s raft.Server) string { return string(s.Address) })
	latest := records[len(records)-1]
	waysOut := describeWaysOut(latest.Address, sortedSet(restoredIDs), addrs)

	if mayBeCopy {
		return fmt.Sprintf("a restored or recovered server with another ID took the place of %s, so the old members reject values: "+
			"if it is only a copy, stop it and start %s with the original directory, and they resume by themselves; %s",
			strings.Join(places, " and "), strings.Join(sortedSet(members), " and "), waysOut)
	}
	return fmt.Sprintf("a restore or recovery has started a later cluster on %s, so the old members reject values: %s",
		strings.Join(places, " and "), waysOut)
}

// describeEarlierEpochs returns the alarm of the restored side.
func (n *Node) describeEarlierEpochs(sightings []sighting) string {
	ours := n.Identity().History

	// If this epoch is undone, only the one before it resumes.
	previous := slices.Max(lists.Map(sightings, func(s sighting) string { return s.History }))
	restored := LaterEpoch{Member: n.id, Address: n.o.Address}
	var previousAddrs []string
	for _, s := range sightings {
		if s.History != previous {
			continue
		}
		previousAddrs = append(previousAddrs, s.Address)
		// The old members may know this address under another ID.
		if i := slices.IndexFunc(s.LaterEpochs, func(e LaterEpoch) bool { return e.History == ours }); i >= 0 {
			restored = s.LaterEpochs[i]
		}
	}

	addrs := strings.Join(lists.Map(sightings, func(s sighting) string { return s.Address }), ", ")
	text := fmt.Sprintf("members from before the restore or recovery still run at %s: ", addrs)
	if restored.History == "" {
		text += "if this server is only a copy, stop it and leave them alone; "
	}
	return text + describeWaysOut(restored.Address, []string{restored.Member}, previousAddrs)
}

// describeWaysOut tells the operator how to end a split. The commands name their addresses, because the
// usual list of addresses reaches both sides.
func describeWaysOut(restoredAddress string, restoredIDs, oldAddresses []string) string {
	removals := lists.Map(restoredIDs, func(id string) string {
		return fmt.Sprintf(`"dmt remove %s --addr %s"`, shell.Quote(id), shell.Quote(strings.Join(oldAddresses, ",")))
	})
	return fmt.Sprintf(`to keep the restore at %s, stop all members that are not in its cluster, and start them with empty directories and --join `+
		`(if you want their later values, first run "dmt salvage DIR --addr %s", and %s); `+
		`to undo it, run %s, and the old members resume`,
		restoredAddress, shell.Quote(restoredAddress), keepDirAdvice, strings.Join(removals, " and "))
}

// describeStrangers returns an addition to the alarm no_leader. It names the servers of later epochs that
// this member has found elsewhere than at a member's address, and so does not stop for.
func (n *Node) describeStrangers() string {
	ours, records := n.Identity().History, n.epochs.list()
	var strangers []string
	for _, s := range n.epochs.recentSightings() {
		if s.History > ours && !isRecorded(records, s.History) {
			strangers = append(strangers, s.ID+" at "+s.Address)
		}
	}
	if len(strangers) == 0 {
		return ""
	}
	return fmt.Sprintf(`; a restore or recovery runs on %s: if it is only a copy, take it out of --join; if it has replaced this cluster, `+
		"stop this member, %s", strings.Join(strangers, " and "), salvageAdvice)
}

func sortedSet(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
