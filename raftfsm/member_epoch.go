package raftfsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// A restore or recovery starts a new epoch on one member. If the other members keep their directories,
// they form a second cluster with the same ID. Only one of the two may accept values:
//
//  1. A member that finds a later epoch at a member's address records it, and rejects values.
//  2. Members copy each other's records, so one witness is enough.
//  3. Removing the member at that address marks the epoch as undone. The old members resume.
//  4. The members of an undone epoch copy that record too, and reject values from then on.
//
// Records come only from replies to this member's own Hello requests. A request from another server
// can only prompt such a Hello.
//
// member_epoch_copy.go keeps a mere copy from stopping the cluster, and member_epoch_rival.go extends
// step 1 to members that were restored side by side.

const (
	alarmSplitCluster = "split_cluster"

	// maxSightingAge is how long a member of another epoch counts as running after its last Hello. With
	// a smaller value, a few lost messages clear the alarm. With a larger one, it outlasts its cause.
	maxSightingAge = 5 * healthCheckInterval

	// maxSightings bounds the addresses that Hello requests can make this member poll.
	maxSightings = 16
)

// epochTable holds this member's knowledge of other epochs of its cluster.
type epochTable struct {
	memberFile *datadir.MemberFile
	saveMu     sync.Mutex // serialises save; acquired before mu

	ownAlias atomic.Pointer[string] // the name under which the join list has this member, if findOwnAlias found one

	mu        sync.Mutex          // guards the fields below
	records   []LaterEpoch        // sorted; a change replaces the slice
	sightings map[string]sighting // running members of other epochs, by address
	metAt     map[string]bool     // addresses at which this process has met a member while the cluster was not split
}

// sighting is the latest Hello of a member of another epoch.
type sighting struct {
	Hello
	at time.Time
}

func newEpochTable(memberFile *datadir.MemberFile) *epochTable {
	records := lists.Map(memberFile.LaterEpochs(), func(e datadir.LaterEpoch) LaterEpoch { return LaterEpoch(e) })
	return &epochTable{memberFile: memberFile, records: records, sightings: make(map[string]sighting), metAt: make(map[string]bool)}
}

// list returns the records, which the caller must not change.
func (t *epochTable) list() []LaterEpoch {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.records
}

// add merges records into the table, and reports whether it has changed.
func (t *epochTable) add(records []LaterEpoch) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.records
	t.records = mergeLaterEpochs(before, records)
	return !slices.Equal(before, t.records)
}

// drop deletes the records that match, and returns them.
func (t *epochTable) drop(matches func(LaterEpoch) bool) []LaterEpoch {
	t.mu.Lock()
	defer t.mu.Unlock()

	var kept, dropped []LaterEpoch
	for _, e := range t.records {
		if matches(e) {
			dropped = append(dropped, e)
		} else {
			kept = append(kept, e)
		}
	}
	t.records = kept
	return dropped
}

// save writes the records to member.json, unless they are already there.
func (t *epochTable) save() error {
	t.saveMu.Lock()
	defer t.saveMu.Unlock()
	return t.memberFile.SetLaterEpochs(lists.Map(t.list(), func(e LaterEpoch) datadir.LaterEpoch { return datadir.LaterEpoch(e) }))
}

// addSighting notes that the sender of h is running, and reports whether that is news.
func (t *epochTable) addSighting(h Hello) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, known := t.sightings[h.Address]
	if !validAddress(h.Address) || !known && len(t.sightings) >= maxSightings {
		return false
	}
	t.sightings[h.Address] = sighting{h, time.Now()}
	return !known
}

func (t *epochTable) dropSighting(address string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.sightings, address)
}

func (t *epochTable) addMeeting(address string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.metAt[address] = true
}

func (t *epochTable) hasMetMemberAt(address string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.metAt[address]
}

// recentSightings returns the running members of other epochs, sorted by address, and forgets the others.
func (t *epochTable) recentSightings() []sighting {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.sightings, func(_ string, s sighting) bool { return time.Since(s.at) > maxSightingAge })
	return slices.SortedFunc(maps.Values(t.sightings), func(a, b sighting) int { return cmp.Compare(a.Address, b.Address) })
}

// mergeLaterEpochs returns the sorted union of two lists. A mark is set if any record has it, so
// the order in which members exchange their records does not matter.
func mergeLaterEpochs(a, b []LaterEpoch) []LaterEpoch {
	all := slices.Concat(a, b)
	for i, e := range all {
		all[i].Undone = isUndone(all, e.History)
		for _, o := range all {
			if o.History != e.History || o.Member != e.Member {
				continue
			}
			all[i].Rejoined = all[i].Rejoined || o.Rejoined
			if o.Address == e.Address {
				all[i].Confirmed = all[i].Confirmed || o.Confirmed
				all[i].Outsider = all[i].Outsider || o.Outsider
			}
		}
	}
	slices.SortFunc(all, func(a, b LaterEpoch) int {
		return cmp.Or(cmp.Compare(a.History, b.History), cmp.Compare(a.Member, b.Member), cmp.Compare(a.Address, b.Address))
	})
	return slices.Compact(all)
}

func isUndone(records []LaterEpoch, epoch string) bool {
	return slices.ContainsFunc(records, func(e LaterEpoch) bool { return e.Undone && e.History == epoch })
}

func isRecorded(records []LaterEpoch, epoch string) bool {
	return slices.ContainsFunc(records, func(e LaterEpoch) bool { return e.History == epoch })
}

// watchEpochs exchanges Hellos with the servers that may belong to another epoch, or know of one.
// Followers do so too, because health checks inform only the leader.
func (n *Node) watchEpochs() {
	if n.o.Peers == nil {
		return
	}
	var leftAt map[string]time.Time
	for {
		changed := n.stateChanged.wait()
		n.dropOutdatedRecords()
		n.forgetFormerVoters()
		n.findOwnAlias()

		addrs := slices.Collect(maps.Keys(memberIDsByAddress(n.currentServers(), n.epochs.list())))
		for _, e := range n.supersedingEpochs() {
			addrs = append(addrs, e.Address) // its member may have moved
		}
		for _, s := range n.epochs.recentSightings() {
			addrs = append(addrs, s.Address)
		}
		addrs = append(addrs, n.formerPeerAddresses()...)
		replies := n.probeEpochs(addrs)

		n.confirmRecords(n.ctx)
		leftAt = n.undoDepartedCopies(replies, leftAt)

		n.saveEpochs() // an earlier attempt may have failed
		if n.pause(n.ctx, healthCheckInterval, changed) != nil {
			return
		}
	}
}

// probeEpochs sends a Hello that neither invites a server to join nor makes it compare logs. It returns
// the replies as sendHellos does.
func (n *Node) probeEpochs(addrs []string) map[string]Hello {
	me := n.newHello()
	me.LeaderAddress = ""
	me.Committed = EntryMark{}
	if me.ClusterID == "" {
		return nil
	}
	return n.sendHellos(addrs, me)
}

// memberIDsByAddress returns the addresses at which a later epoch supersedes that of servers. A member that
// was removed to undo a restore keeps its address until it rejoins, because it may be restored again.
func memberIDsByAddress(servers []raft.Server, records []LaterEpoch) map[string]string {
	ids := make(map[string]string)
	for _, e := range records {
		if e.isSettled() && !e.Rejoined && roster.Index(servers, e.Member) < 0 {
			ids[e.Address] = e.Member
		}
	}
	for _, s := range servers {
		ids[string(s.Address)] = roster.MemberID(s.ID)
	}
	return ids
}

// learnEpochs updates the table from the reply to a Hello that this member has sent to address.
func (n *Node) learnEpochs(address string, r Hello) {
	if r.ClusterID != n.ClusterID() || !r.HoldsData {
		n.epochs.dropSighting(address)
		return
	}

	ours := n.Identity().History
	member, isMemberAddress := memberIDsByAddress(n.currentServers(), n.epochs.list())[address]
	var learned []LaterEpoch
	switch {
	case r.History < ours:
		// An earlier epoch has no say in this one, except that an operator has undone it there.
		n.epochs.addSighting(r)
		if isUndone(r.LaterEpochs, ours) {
			learned = slices.DeleteFunc(slices.Clone(r.LaterEpochs), func(e LaterEpoch) bool { return e.History != ours })
		}
	case r.History == ours && isMemberAddress:
		n.epochs.dropSighting(address)
		learned = slices.Concat(n.withoutOutdated(r.LaterEpochs), n.markRejoined(r.ID))
		if n.checkEpoch() == nil {
			n.epochs.addMeeting(address)
		}
	case r.History == ours:
		n.epochs.dropSighting(address)
	case isMemberAddress || n.isRival(address, r):
		n.epochs.addSighting(r)
		record := LaterEpoch{History: r.History, Member: member, Address: address, Outsider: n.isCopy(r, member, address)}
		if !isMemberAddress {
			record = n.newRivalRecord(address, r)
		}
		// Among three epochs, the operator may have undone the last one in the second.
		learned = markUndone(n.epochs.list(), func(e LaterEpoch) bool { return isUndone(r.LaterEpochs, e.History) })
		if !isUndone(r.LaterEpochs, r.History) {
			learned = append(learned, record)
		}
	case !n.hasLeader():
		n.epochs.addSighting(r) // for describeStrangers
	default:
		n.epochs.dropSighting(address)
	}

	if n.epochs.add(learned) {
		n.log.Warn("learned of a restore or recovery", "from", address, "epochs", n.epochs.list(), "refuses_values", n.checkEpoch() != nil)
		n.saveEpochs()
		n.stateChanged.fire() // makes watchEpochs tell the others
	}
}

// markRejoined returns the changed records of a member that has replied from this member's epoch. It may
// have returned to its address under a new ID.
func (n *Node) markRejoined(member string) (changed []LaterEpoch) {
	servers := n.currentServers()
	i := roster.Index(servers, member)
	if i < 0 {
		return nil // it was removed, and runs on its old directory
	}

	for _, e := range n.epochs.list() {
		if e.Undone && (e.Member == member || e.Address == string(servers[i].Address)) {
			e.Rejoined = true
			changed = append(changed, e)
		}
	}
	return changed
}

// saveEpochs only logs a failure, because the records take effect even on a full disk.
func (n *Node) saveEpochs() {
	if err := n.epochs.save(); err != nil {
		n.log.Warn("cannot record a later epoch, will retry", "error", err)
	}
}

// noticeEpochs makes this member poll at once if another member's Hello request suggests news.
func (n *Node) noticeEpochs(h Hello) {
	ours, known := n.Identity().History, n.epochs.list()
	var isNews bool
	switch {
	case h.History < ours && h.HoldsData:
		isNews = n.epochs.addSighting(h) || isUndone(h.LaterEpochs, ours) && !isUndone(known, ours)
	case h.History == ours:
		isNews = !slices.Equal(known, mergeLaterEpochs(known, n.withoutOutdated(h.LaterEpochs)))
	case h.History > ours:
		isNews = n.isRegrowing() && !isRecorded(known, h.History)
	}
	if isNews {
		n.stateChanged.fire()
	}
}

// dropUndoneReplies deletes the replies from other epochs that are known to be undone. A server must
// neither join such an epoch nor stop because of it, although it is later than its own.
func (n *Node) dropUndoneReplies(replies map[string]Hello) {
	ours, known := n.Identity().History, slices.Clone(n.epochs.list())
	for _, r := range replies {
		known = append(known, r.LaterEpochs...)
	}
	maps.DeleteFunc(replies, func(_ string, r Hello) bool { return r.History != ours && isUndone(known, r.History) })
}

// supersedingEpochs returns the records of the later epochs that are not undone.
func (n *Node) supersedingEpochs() []LaterEpoch {
	var list []LaterEpoch
	for _, e := range n.epochs.list() {
		if !e.Undone {
			list = append(list, e)
		}
	}
	return list
}

// wasRestored reports whether a later epoch that is not undone has taken the place of a member.
func (n *Node) wasRestored(server raft.ServerID) bool {
	return slices.ContainsFunc(n.supersedingEpochs(), func(e LaterEpoch) bool { return e.Member == roster.MemberID(server) })
}

// checkEpoch returns ErrSplitCluster if this member's epoch is superseded or undone.
func (n *Node) checkEpoch() error {
	switch {
	case isUndone(n.epochs.list(), n.Identity().History):
		return fmt.Errorf(`%w: the restore or recovery of this member was undone; see "dmt status"`, ErrSplitCluster)
	case len(n.supersedingEpochs()) > 0:
		return fmt.Errorf(`%w: another member was restored or recovered, and has replaced this cluster; see "dmt status"`, ErrSplitCluster)
	}
	return nil
}

// markUndone returns the matching records that are not undone yet, with that mark set.
func markUndone(records []LaterEpoch, matches func(LaterEpoch) bool) (changed []LaterEpoch) {
	for _, e := range records {
		if !e.Undone && matches(e) {
			e.Undone = true
			changed = append(changed, e)
		}
	}
	return changed
}

// undoEpochsOf marks the later epochs at a removed member's address as undone, and reports whether there
// were any. It looks for them in this member's records, and in those of its peers if they are given.
func (n *Node) undoEpochsOf(member string, ofPeers ...LaterEpoch) (bool, error) {
	undone := markUndone(slices.Concat(n.epochs.list(), ofPeers), func(e LaterEpoch) bool { return e.Member == member })
	if !n.epochs.add(undone) {
		return false, nil
	}

	n.log.Warn("restore or recovery undone", "epochs", undone)
	n.stateChanged.fire()
	return true, n.epochs.save()
}

// fetchRecordsOfPeers returns the records of the other members, including those that this one rejects as
// outdated. A peer with an older configuration may keep such a record, and rejects values until it is undone.
func (n *Node) fetchRecordsOfPeers() (records []LaterEpoch) {
	if n.o.Peers == nil {
		return nil
	}
	for _, r := range n.probeEpochs(n.PeerAddresses()) {
		if roster.Contains(n.currentServers(), roster.ServerID(r.ID, r.UUID)) {
			records = append(records, r.LaterEpochs...)
		}
	}
	return records
}
