package main

import (
	"sync"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// killHistories have commands that are killed, or that meet a delete or another command.
var killHistories = []loadHistory{
	{"a kill at each step of a small file", func(u *historyUser) {
		rows := u.requests(u.old, 50, 10, "abc")
		u.atEachStep(1, func(u *historyUser, step int) bool {
			file := u.load(rows)
			isKilled := file.killAt(step)
			file.succeeds()
			return isKilled
		})
	}},

	{"a kill at each step of several batches", killSeveralBatches},
	{"a growing log with late rows and kills", killGrowingLog},

	{"a kill at each step of a load of many nodes", func(u *historyUser) {
		rows := u.fleet(u.now-anHour, manyNodes)
		u.atEachStep(10, func(u *historyUser, step int) bool {
			file := u.load(rows)
			isKilled := file.killAt(step)

			// Another file must not take the covers of the killed load for stored rows.
			u.load(inAnyOrder(u.random, rows...)[:100], "--only-new").tries()
			file.with("--only-new").succeeds()
			return isKilled
		})
	}},

	{"a kill at each step of --again", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 300, 2, "abc")
		u.atEachStep(5, func(u *historyUser, step int) bool {
			u.load(rows).succeeds()
			u.deleteOnly(rows[100:200], "b", "*")

			again := u.load(rows, "--again")
			isKilled := again.killAt(step)
			again.succeeds()
			return isKilled
		})
	}},

	{"a kill at each step of --again with an older copy of a log", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 120, 2, "ab")
		u.atEachStep(5, func(u *historyUser, step int) bool {
			u.load(rows[:60]).succeeds()
			u.load(rows).succeeds()
			u.delete(rows)

			again := u.load(rows[:60], "--again")
			isKilled := again.killAt(step)
			again.succeeds()
			u.load(rows, "--again").succeeds()
			return isKilled
		})
	}},

	{"a kill at each step of a tail", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 400, 0.3, "ab")
		u.atEachStep(5, func(u *historyUser, step int) bool {
			u.loadTail(rows[:200]).succeeds()
			killed := u.loadTail(rows[100:300])
			isKilled := killed.killAt(step)

			// The next tail cannot finish that load. It stores the later rows, and fails if others are missing.
			next := u.loadTail(rows[200:], "--judge-new-rows")
			u.expect(rows.after(rows[299].time))
			next.tries()

			killed.succeeds()
			next.succeeds()
			return isKilled
		})
	}},

	{"a kill at each step, and then a delete", func(u *historyUser) {
		rows := u.requests(u.old, 300, 60, "abc")
		u.atEachStep(5, func(u *historyUser, step int) bool {
			if oneOf(u.random, false, true) {
				u.load(rows[:10]).succeeds() // the file has grown
			}
			isKilled := u.load(rows).killAt(step)
			u.delete(oneOf(u.random, rows, rows[250:]))
			u.completeOrReload(rows)
			return isKilled
		})
	}},

	{"a kill at each step, and then a week", func(u *historyUser) {
		rows := u.requests(u.old, rowsPerBatch+300, 0.1, "abc")
		var users []*historyUser
		u.atEachStep(10, func(u *historyUser, step int) bool {
			users = append(users, u)
			if oneOf(u.random, false, true) {
				u.load(rows[:10]).succeeds() // the file has grown
			}
			return u.load(rows).killAt(step)
		})

		u.passDays(8)
		for _, u := range users {
			u.completeOrReload(rows)
		}
	}},

	{"a delete at each step of a load", func(u *historyUser) {
		rows := u.requests(u.old, 300, 60, "abc")
		u.atEachStep(5, func(u *historyUser, step int) bool {
			if oneOf(u.random, false, true) {
				u.load(rows[:10]).succeeds() // the file has grown
			}
			outcome, isReached := u.load(rows).runWith(step, func() bool {
				u.delete(oneOf(u.random, rows, rows[250:]))
				return false
			})

			// The command cannot know of a delete after its last request, but the next one does.
			u.allow(rows)
			outcome.stored(nil, cli.ExitOK, cli.ExitFailure)
			u.completeOrReload(rows)
			return isReached
		})
	}},

	{"the same log in another command at each step", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 400, 2, "abc")
		u.atEachStep(5, func(u *historyUser, step int) bool {
			outcome, isReached := u.load(rows[:300]).runWith(step, func() bool {
				u.load(rows[:oneOf(u.random, 300, 400)]).succeeds()
				return false
			})
			outcome.isComplete()

			u.load(rows).succeeds()
			return isReached
		})
	}},

	{"an overlapping file in another command at each step", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 400, 2, "abc")
		u.atEachStep(5, func(u *historyUser, step int) bool {
			first, second := u.load(rows[:300]), u.load(rows[100:])
			var other loadOutcome
			outcome, isReached := first.runWith(step, func() bool {
				other = second.run()
				return false
			})
			if !isReached {
				other = second.run()
			}

			// Exactly one of them stores its rows.
			if outcome.code != cli.ExitOK {
				outcome, other = other, outcome
			}
			outcome.stored(outcome.rows, cli.ExitOK)
			other.stored(nil, cli.ExitFailure)

			other.with("--only-new").succeeds()
			return isReached
		})
	}},

	{"three commands at once, with kills", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 400, 2, "abc")
		var versions []loadCommand
		for _, file := range []fileRows{rows[:200], rows[:300], rows, rows[oneOf(u.random, 0, 100):]} {
			versions = append(versions, u.load(file, "--only-new"))
		}

		var commands sync.WaitGroup
		for range 3 {
			version, step := oneOf(u.random, versions...), u.anyStep()
			commands.Go(func() { version.runWith(step, func() bool { return true }) })
		}
		commands.Wait()

		// A command may fail until each killed one has been repeated.
		u.allow(rows)
		for _, version := range versions {
			version.tries()
		}
		for _, version := range versions {
			version.succeeds()
		}
	}},
}

// processHistories need processes, or gain from them. They cannot move the clock.
var processHistories = []loadHistory{
	{"a kill at each step of several batches", killSeveralBatches},
	{"a growing log with late rows and kills", killGrowingLog},

	{"the leader is killed at each step, and the command goes on", func(u *historyUser) {
		rows := u.requests(u.now-3*anHour, 2*rowsPerBatch+300, 0.1, "abc")
		u.atEachStep(3, func(u *historyUser, step int) bool {
			u.startAllMembers()
			outcome, isReached := u.load(rows).runWith(step, func() bool {
				leaderOf(u.t, u.processes).kill(u.t)
				return false
			})
			outcome.stored(rows, cli.ExitOK)
			return isReached
		})
	}},

	{"the leader and the command are killed at each step", func(u *historyUser) {
		rows := u.requests(u.now-3*anHour, 2*rowsPerBatch+300, 0.1, "abc")
		u.atEachStep(5, func(u *historyUser, step int) bool {
			u.startAllMembers()
			file := u.load(rows)
			_, isReached := file.runWith(step, func() bool {
				leaderOf(u.t, u.processes).kill(u.t)
				return true
			})
			file.succeeds()
			return isReached
		})
	}},
}

func killSeveralBatches(u *historyUser) {
	rows := u.requests(u.now-3*anHour, testenv.Rounds(1, 3)*rowsPerBatch+400, 0.1, "abc")
	u.atEachStep(10, func(u *historyUser, step int) bool {
		// The log has grown when the command is repeated, and that command may be killed too.
		isKilled := u.load(rows[:len(rows)-100]).killAt(step)
		grown := u.load(rows)
		grown.killAt(u.anyStep())
		grown.succeeds()
		return isKilled
	})
}

func killGrowingLog(u *historyUser) {
	rows := u.delayed(u.requests(u.now-anHour, 630, 2, "abc"), 300)
	for end := 70; end <= len(rows); end += 70 {
		u.load(rows[:end]).killAt(u.anyStep())
	}
	u.load(rows).succeeds()
}

// completeOrReload repeats a load that was disturbed. If that fails, it deletes the file's values and loads them again.
func (u *historyUser) completeOrReload(rows fileRows) {
	u.t.Helper()
	file := u.load(rows)
	if !file.tries() {
		u.delete(rows)
		file.with("--again").succeeds()
	}
	file.succeeds()
}
