package raftfsm

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
)

// simDamagedTables are read by queries and flushes, when the file is loaded, or when Apply recalls a name.
var simDamagedTables = []string{"nodes/10s", "nodes/10s", "catalogue/nodes", "meta", "archive/metrics", "archive/hashes"}

// damage deletes a member's state file or flips a bit in it, may crash the member before or during the
// repair, and waits until the member has healed.
func (s *sim) damage(f simFault, m *simMember) {
	n := m.running()
	if n == nil || m.damageCount.Load() == maxRepairs {
		return
	}
	m.damageCount.Add(1)
	m.isDamaged.Store(true)
	defer m.isDamaged.Store(false)
	n.fsm.replaceSem <- struct{}{} // a snapshot must not replace the file meanwhile
	var err error
	if f.kind == simLoseState {
		err = os.Remove(datadir.StatePath(m.dir))
	} else {
		err = flipLastRecord(n.db, simDamagedTables[f.pick%len(simDamagedTables)])
	}
	<-n.fsm.replaceSem
	if err != nil {
		s.log.Info("nothing to damage", "error", err)
		return
	}
	for range f.pick / 4 { // up to two crashes
		s.kill(m)
		s.start(m)
		s.net.sleep(f.last / 8)
	}
	s.net.sleep(min(f.last, time.Second))
	s.retry("heal "+m.id, func(ctx context.Context) error {
		n := m.running()
		report, err := n.db.Check(ctx, nil)
		if len(report.Damaged) > 0 {
			return report.Damaged[0]
		}
		return errors.Join(err, n.db.Health().Damage)
	})
	if n := m.running(); n != nil {
		s.repairs.Add(int64(min(1, n.Stats().Repairs)))
	}
}

// hasUnexpectedDamage reports whether a verification names a member that was never damaged.
func (s *sim) hasUnexpectedDamage(v Verification) bool {
	for _, found := range v.Members {
		for _, m := range s.members() {
			if m.id == found.ID && len(found.Damaged) > 0 && m.damageCount.Load() == 0 {
				return true
			}
		}
	}
	return false
}
