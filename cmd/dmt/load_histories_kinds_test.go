package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// loadHistory is a sequence of loads, deletes and accidents. A command runs when one of its expectations is called,
// such as succeeds or isRefused. Each of them also compares all stored values with the rows that are expected so far.
type loadHistory struct {
	name string
	run  func(u *historyUser)
}

var loadHistories = slices.Concat(
	periodicHistories, logHistories, repeatHistories, deleteHistories, rejectionHistories, killHistories, upgradeHistories, limitHistories,
)

const (
	rowsPerBatch = 20_000 // of a load of 0.11.0, if the rows share few buckets
	manyNodes    = 2_100  // more than one write to the ledger takes
)

// periodicHistories have files that each cover a period, such as a day.
var periodicHistories = []loadHistory{
	{"daily files in any order, and again after 200 days", func(u *historyUser) {
		days := u.sensor(u.old, 6*aDay, anHour, "ab").split(48)
		for _, day := range inAnyOrder(u.random, slices.Concat(days, days[:2])...) {
			u.load(day).succeeds()
		}

		u.passDays(200)
		u.loadFiles(days).succeeds()
	}},

	{"hourly files of an old day", func(u *historyUser) {
		for _, hour := range u.sensor(u.old, 12*anHour, 300, "ab").split(24) {
			u.load(hour).succeeds()
		}
	}},

	{"daily files that share midnight", func(u *historyUser) {
		rows := u.sensor(u.old, 5*aDay+1, anHour, "abc")
		rows = oneOf(u.random, rows, rows.reversed())
		for _, day := range inAnyOrder[int64](u.random, 0, 1, 2, 3, 4) {
			start := u.old + day*aDay
			u.load(rows.between(start, start+aDay)).succeeds()
		}
	}},

	{"a shared midnight that was revised", func(u *historyUser) {
		rows, midnight := u.sensor(u.old, 2*aDay, anHour, "ab"), u.old+aDay
		u.load(rows.between(u.old, midnight)).succeeds()

		revised := rows.between(midnight, midnight).changed(func(m *fileRow) { m.value = 9 })
		second := u.load(slices.Concat(revised, rows.after(midnight)))
		second.isRefused()
		second.with("--only-new").stores(rows.after(midnight), cli.ExitOK)
	}},

	{"overlapping extracts of a table", func(u *historyUser) {
		rows, isNewestFirst := u.requests(u.old, 600, 400, "abc"), oneOf(u.random, false, true)
		for start := 0; start <= 375; start += 75 {
			extract := rows[start : start+225]
			if isNewestFirst {
				extract = extract.reversed()
			}

			if start > 0 {
				u.load(extract).isRefused()
			}
			u.load(extract, "--only-new").succeeds()
		}
	}},

	{"a file that grows at its top", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 300, 0.4, "a")
		u.load(rows[:60].reversed()).succeeds()
		for end := 120; end <= 300; end += 60 {
			file := u.load(rows[:end].reversed())
			file.isRefused()
			file.with("--only-new").succeeds()
		}
	}},

	{"a file with a gap, and then the missing part", func(u *historyUser) {
		days := u.sensor(u.old, 3*aDay, anHour, "ab").split(48)
		u.load(slices.Concat(days[0], days[2])).succeeds()
		u.load(days[1]).isRefused()
		u.load(days[1], "--allow-overlap").succeeds()
	}},

	{"exports of sketches", func(u *historyUser) {
		start := u.midnight(30)
		rows := u.sensor(start, 3*aDay, anHour, "ab")
		source := u.newUser()
		source.load(rows).succeeds()

		hours := func(first, end int64) loadCommand {
			from, to := start+first*anHour, start+end*anHour
			code, lines, stderr := runAt(u.t, u.addrs[0], cli.Streams{},
				"export", source.name, "--from", window.FormatTime(from), "--to", window.FormatTime(to))
			if code != cli.ExitOK {
				u.t.Fatalf("dmt export exits with %d: %s", code, stderr)
			}
			return u.loadSketches(u.writeFile(strings.ReplaceAll(lines, source.name, u.name)), rows.between(from, to-1))
		}
		hours(0, 24).succeeds()
		hours(0, 24).succeeds()
		hours(12, 48).isRefused()
		hours(12, 48).with("--only-new").stores(nil, cli.ExitFailure, cli.ExitUsage)
		hours(24, 48).succeeds()
		hours(48, 72).succeeds()
		hours(23, 25).storesNothing()
	}},

	{"more files than the ledger has covers for", func(u *historyUser) {
		var hours []fileRows
		for hour := range int64(testenv.Rounds(6, 12)) {
			hours = append(hours, u.fleet(u.old+hour*anHour, manyNodes))
		}
		if oneOf(u.random, false, true) {
			slices.Reverse(hours)
		}
		for _, hour := range hours {
			u.load(hour).succeeds()
		}

		u.loadFiles(hours).succeeds()
		u.loadFiles(hours, "--allow-overlap").succeeds()
		u.load(hours[1].changed(func(m *fileRow) { m.value++ })).isRefused()
	}},
}

// logHistories have logs that grow or are rotated.
var logHistories = []loadHistory{
	{"rotated logs in any order", func(u *historyUser) {
		rows := u.requests(oneOf(u.random, u.old, u.now-anHour), 1000, 0.3, "aaab")
		for _, file := range inAnyOrder(u.random, rows.split(250)...) {
			u.load(file).succeeds()
		}
	}},

	{"rotated logs with rows up to 30 s late", func(u *historyUser) {
		for _, file := range u.delayed(u.requests(u.now-anHour, 1000, 0.5, "a"), 30).split(250) {
			u.load(file).succeeds()
		}
	}},

	{"rotated logs with rows minutes late", func(u *historyUser) {
		files := u.delayed(u.requests(u.now-2*anHour, 1000, 2, "a"), 300).split(250)
		u.load(files[0]).succeeds()
		for i, file := range files[1:] {
			file[0].time = files[i].lastTime() - 2*aMinute
			u.load(file).isRefused()
			u.load(file, "--allow-overlap").succeeds()
		}
	}},

	{"rotated logs of one constant value", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 1000, 0.3, "a").changed(func(m *fileRow) { m.value = 1 })
		for _, file := range rows.split(250) {
			u.load(file).succeeds()
		}
	}},

	{"a growing log whose last line is incomplete", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 200, 2, "a")
		rows[99].value = 123

		// The part of the value is stored, and stands for the row from then on.
		cut := slices.Clone(rows[:100])
		cut[99].value = 12
		u.loadText(strings.TrimSuffix(cut.csv(), "\n"), cut).succeeds()
		u.load(rows).stores(rows[100:], cli.ExitOK).says("warning")
	}},

	{"growing logs that are rotated", func(u *historyUser) {
		for _, file := range u.delayed(u.requests(u.now-anHour, 720, 0.5, "a"), 10).split(240) {
			for end := 60; end <= len(file); end += 60 {
				u.load(file[:end]).succeeds()
			}
		}
	}},

	{"tail of a sorted log", func(u *historyUser) {
		rows, lines := u.requests(u.now-anHour, 910, 0.3, "ab"), 90+u.random.IntN(210)
		for end := 70; end <= len(rows); end += 70 {
			u.loadTail(rows[:end].tail(lines)).succeeds()
		}
	}},

	{"tail that ends within a line", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 910, 0.3, "a")
		for end := 70; end <= len(rows); end += 70 {
			tail := u.loadTail(rows[:end].tail(200))
			tail.stdin = tail.stdin[:len(tail.stdin)-len("0\n")]
			tail.stores(rows[:end-1], cli.ExitOK)
		}
		u.loadTail(rows.tail(200)).succeeds()
	}},

	{"tail of a log with late rows", func(u *historyUser) {
		rows := u.delayed(u.requests(u.now-anHour, 910, 0.3, "a"), 10)
		u.loadTail(rows[:70]).succeeds()

		// A row is lost if an earlier command has covered its time, but never without a warning.
		absent := 0
		for end := 140; end <= len(rows); end += 70 {
			u.allow(rows[:end])
			outcome := u.loadTail(rows[:end].tail(200)).stores(rows[:end].after(rows[:end-70].lastTime()), cli.ExitOK)
			if n := u.compare(); n > absent {
				absent = n
				outcome.says("warning")
			}
		}
	}},

	{"two workers on one node", func(u *historyUser) {
		first, second := u.requests(u.now-anHour, 300, 2, "a"), u.requests(u.now-anHour, 300, 2, "a")
		u.load(first[:100]).succeeds()
		u.load(second[:100]).isRefused()

		for end := 100; end <= 300; end += 100 {
			u.load(first[:end], "--allow-overlap").succeeds()
			u.load(second[:end], "--allow-overlap").succeeds()
		}
		u.loadFiles([]fileRows{first, second}).succeeds()
	}},

	{"two workers, each with a label", func(u *historyUser) {
		rows := u.requests(u.old, 200, 5, "a")
		u.load(u.routed(rows, "one")).succeeds()
		u.load(u.routed(rows, "two")).succeeds()

		// The label may also come from the command, with the same file.
		for _, route := range []string{"three", "four"} {
			labelled := u.routed(rows, route)
			u.loadText(rows.csv(), labelled, "--metric", u.metricOf(labelled[0])).succeeds()
		}
	}},

	{"benchmark runs with one --at", func(u *historyUser) {
		for i := range 3 {
			rows := u.requests(u.old+7, 50, 0, "a")
			text := "value\n"
			for _, m := range rows {
				text += fmt.Sprintln(m.value)
			}

			benchmark := u.loadText(text, rows, "--node=a", "--at", window.FormatTime(u.old+7))
			if i > 0 {
				benchmark.isRefused()
				benchmark = benchmark.with("--allow-overlap")
			}
			benchmark.succeeds()
		}
	}},

	{"the rows of a live sender's outage", func(u *historyUser) {
		rows := u.requests(u.now-3*anHour, 600, 3, "a")
		u.send(slices.Concat(rows[:200], rows[400:]))
		u.load(rows).isRefused()
		u.load(rows[200:400]).succeeds()
	}},

	{"the whole log of a live sender with an outage", func(u *historyUser) {
		rows := u.requests(u.now-3*anHour, 600, 3, "a")
		u.send(slices.Concat(rows[:200], rows[400:]))

		// The sender's values cover their whole buckets.
		outage := rows.between(window.TenSeconds.Floor(rows[199].time)+10, window.TenSeconds.Floor(rows[400].time)-1)
		u.load(rows, "--only-new").stores(outage, cli.ExitOK).says("warning")
	}},
}

// repeatHistories have files whose measurements are stored already.
var repeatHistories = []loadHistory{
	{"a repeat that is shuffled, partial, recalibrated or labelled", func(u *historyUser) {
		for _, rows := range []fileRows{u.sensor(u.old, aDay, 600, "ab"), u.requests(u.old, 300, 1, "abcdefgh")} {
			u := u.newUser()
			u.load(rows).succeeds()

			u.load(inAnyOrder(u.random, rows...)).isRefused()
			u.load(rows[5 : len(rows)-5]).isRefused()
			u.load(rows.where(func(m fileRow) bool { return m.id%3 == 0 })).isRefused()
			u.load(rows.tail(4)).storesNothing()
			u.load(rows.changed(func(m *fileRow) { m.value-- })).isRefused()
			u.load(u.routed(rows, "home")).isRefused()
			u.load(rows, "--allow-overlap").succeeds()
		}
	}},

	{"a repeat of a log that is shorter than a minute", func(u *historyUser) {
		rows := u.requests(u.old, 20, 1, "abcdefgh")
		u.load(rows).succeeds()

		// With so few rows for each node, all rows of a part may lie at the edges.
		u.load(inAnyOrder(u.random, rows...)).storesNothing()
		u.load(rows[5:15]).storesNothing()
		u.load(rows.tail(4)).storesNothing()
		u.load(rows.changed(func(m *fileRow) { m.value-- })).isRefused()
		u.load(u.routed(rows, "home")).isRefused()
	}},

	{"a repeat with another --tz, --unit, --node or --at", func(u *historyUser) {
		clock := func(at int64) string { return time.Unix(at, 0).UTC().Format(time.DateTime) }
		offset := func(at int64) string { return fmt.Sprint(at - u.old) }
		anHourLater := func(m *fileRow) { m.time += anHour }

		for _, mistake := range []struct {
			formatTime   func(int64) string
			right, wrong string
			effect       func(*fileRow)
		}{
			{clock, "--tz=UTC", "--tz=-01:00", anHourLater},
			{clock, "--tz=UTC --unit=s", "--unit=min", func(m *fileRow) { m.value *= 60 }},
			{clock, "--tz=UTC", "--node=typo", func(m *fileRow) { m.node = "typo" }},
			{offset, "--time-format=s --at=" + window.FormatTime(u.old), "--at=" + window.FormatTime(u.old+anHour), anHourLater},
		} {
			u := u.newUser()
			rows := u.requests(u.old, 200, 1, "a").changed(func(m *fileRow) { m.value = 1 + m.value%2 })
			load := func(count int, read fileRows) loadCommand {
				text := "time,request,value\n"
				for _, m := range rows[:count] {
					text += fmt.Sprintf("%s,r%d,%d\n", mistake.formatTime(m.time), m.id, m.value)
				}
				return u.loadText(text, read, "--node=a").with(strings.Fields(mistake.right)...)
			}

			// The file may have grown before the mistake is noticed.
			misread := rows[:oneOf(u.random, 150, 200)].changed(mistake.effect)
			load(len(misread), misread).with(mistake.wrong).succeeds()
			load(200, rows).isRefused()

			u.delete(misread)
			load(200, rows).succeeds()
		}
	}},
}

// deleteHistories have deletes between the loads.
var deleteHistories = []loadHistory{
	{"the correction of an old day, with its neighbours", func(u *historyUser) {
		rows := u.sensor(u.old, 3*aDay+1, anHour, "ab")
		var days []fileRows
		for start := u.old; len(days) < 3; start += aDay {
			days = append(days, rows.between(start, start+aDay-u.random.Int64N(2))) // with or without the next midnight
		}
		wrong := slices.Clone(days[1])
		wrong[9].value = 150

		u.loadFiles([]fileRows{days[0], wrong, days[2]}).succeeds()
		u.load(days[1]).isRefused()

		// The delete takes whole buckets, which may have rows of the other days.
		u.delete(days[1])
		for _, i := range inAnyOrder(u.random, 0, 1, 2) {
			day := u.load(days[i])
			if i != 1 {
				if len(u.missing(days[i])) > 0 {
					day.stores(nil, cli.ExitFailure).says("--again")
				}
				day = day.with("--again")
			}
			day.succeeds()
		}
	}},

	{"a delete, and then the same rows with a label", func(u *historyUser) {
		rows := u.sensor(u.old, 3*anHour, 300, "ab")
		u.loadFiles(rows.split(24)).succeeds()
		u.deleteOnly(rows, "", oneOf(u.random, "*", ""))
		u.loadFiles(u.routed(rows, "home").split(24)).succeeds()
	}},

	{"a delete, and then the same file", func(u *historyUser) {
		rows := u.routed(u.requests(u.old, 300, 600, "abc"), "x", "y")
		file := u.load(rows)
		file.succeeds()

		for range 3 {
			u.deleteOnly(oneOf(u.random, rows, rows[100:130]), oneOf(u.random, "", "a"), oneOf(u.random, "*", "x"))
			if want := len(u.missing(rows)); want > 0 {
				if got := file.stores(nil, cli.ExitFailure).summary.Deleted; got != want {
					u.t.Fatalf("the last command reports %d deleted rows, want %d", got, want)
				}
			}

			if oneOf(u.random, false, true) {
				u.passDays(100)
			}
			file.with("--again").killAt(u.anyStep())
			file.with("--again").succeeds()
			file.succeeds()
		}
	}},

	{"a scheduled load of a log, a directory or a tail, and a delete", func(u *historyUser) {
		for _, job := range []func(*historyUser, fileRows) loadCommand{
			func(u *historyUser, rows fileRows) loadCommand { return u.load(rows) },
			func(u *historyUser, rows fileRows) loadCommand { return u.loadFiles(rows.split(100)) },
			func(u *historyUser, rows fileRows) loadCommand { return u.loadTail(rows.tail(350)) },
		} {
			u := u.newUser()
			rows, deleteAt := u.requests(u.now-anHour, 600, 3, "ab"), oneOf(u.random, 200, 400)

			// The delete does not end within a second of the log, which is one of limitHistories.
			for i := deleteAt; i < len(rows); i++ {
				rows[i].time++
			}

			// The job neither stops at the delete, nor undoes it.
			for end := 100; end <= len(rows); end += 100 {
				job(u, rows[:end]).with("--judge-new-rows").stores(rows[end-100:end], cli.ExitOK)
				if end == deleteAt {
					u.delete(oneOf(u.random, rows[end-200:end-100], rows[end-80:end-50], rows[end-50:end]))
				}
			}
		}
	}},

	{"a file that has grown across the deleted rows of another load", func(u *historyUser) {
		rows := u.sensor(u.now-anHour, 300*10, 10, "a")
		u.load(rows[100:200]).succeeds()
		u.delete(rows[100:200])
		u.load(rows[:100]).succeeds()

		grown := u.load(rows, "--only-new")
		grown.stores(rows[200:], cli.ExitFailure)
		grown.stores(nil, cli.ExitFailure)
		grown.with("--again").succeeds()
	}},

	{"a grown file whose new rows were deleted from another load", func(u *historyUser) {
		rows := u.sensor(u.now-anHour, 300*10, 10, "a")
		u.load(rows[100:]).succeeds()
		u.load(rows[:100]).succeeds()
		u.delete(rows[150:200])

		grown := u.load(rows, "--only-new")
		grown.stores(nil, cli.ExitFailure)
		grown.stores(nil, cli.ExitFailure)
		grown.with("--again").succeeds()
	}},

	{"random commands on extracts of one table", func(u *historyUser) {
		table := u.runRandomCommands(func(command loadCommand) {
			command.runWith(u.anyStep(), func() bool { return true })
			command.tries()
		})
		u.load(table, "--only-new", "--again").succeeds()
	}},

	{"random commands, of which the killed ones are not repeated", func(u *historyUser) {
		table := u.runRandomCommands(func(command loadCommand) {
			outcome, isKilled := command.runWith(u.anyStep(), func() bool { return true })
			if isKilled {
				u.allow(command.rows)
				u.compare()
			} else {
				outcome.isComplete()
			}
		})
		u.delete(table)
		u.load(table, "--only-new", "--again").succeeds()
	}},
}

// runRandomCommands mixes deletes, passing days and loads of overlapping extracts of a table, and returns that table.
func (u *historyUser) runRandomCommands(runLoad func(loadCommand)) (table fileRows) {
	table = u.requests(oneOf(u.random, u.old, u.now-4*anHour), 300, oneOf(u.random, 0.5, 30), "abc")
	files := []fileRows{table}
	for range 5 {
		// Like a query by time, each extract has whole seconds.
		a, b := table[30*u.random.IntN(10)].time, table[30*u.random.IntN(10)+29].time
		files = append(files, table.between(min(a, b), max(a, b)))
	}

	for range testenv.Rounds(14, 30) {
		file := oneOf(u.random, files...)
		switch u.random.IntN(10) {
		case 0, 1:
			u.deleteOnly(file, oneOf(u.random, "", "b"), "*")
		case 2:
			u.passDays(1)
		default:
			flags := oneOf(u.random, "", "", "--only-new", "--only-new", "--again", "--only-new --again")
			runLoad(u.load(file, strings.Fields(flags)...))
		}
	}
	return table
}

// rejectionHistories have rows that the command or the cluster rejects.
var rejectionHistories = []loadHistory{
	{"invalid rows that are corrected in rounds", func(u *historyUser) {
		rows := u.requests(u.old, 200, 0.5, "ab")
		invalid := slices.Concat(inAnyOrder(u.random, rows[:199]...)[:5], rows.tail(u.random.IntN(2)))
		valid := rows.where(func(m fileRow) bool { return !slices.Contains(invalid, m) })
		cells := func(m fileRow, value any) string { return fmt.Sprintf(",r%d,%v\n", m.id, value) }

		text := rows.csv()
		for _, m := range invalid {
			text = strings.Replace(text, cells(m, m.value), cells(m, "oops"), 1)
		}
		original := u.loadText(text, valid)
		original.stores(valid, cli.ExitFailure)

		rejected, err := os.ReadFile(original.file() + ".rejected.csv")
		u.must(err)
		correct := func(corrected fileRows) loadCommand {
			text := string(rejected)
			for _, m := range corrected {
				text = strings.Replace(text, cells(m, "oops"), cells(m, m.value), 1)
			}
			return u.loadText(text, corrected)
		}
		for _, count := range []int{1, 3, 3} {
			correct(invalid[:count]).stores(invalid[:count], cli.ExitFailure)
			original.stores(nil, cli.ExitFailure)
		}
		correct(invalid).succeeds()

		// Neither other corrections nor a corrected original count twice.
		correct(invalid.changed(func(m *fileRow) { m.value++ })).isRefused()
		u.load(rows).isRefused()

		u.delete(rows)
		u.load(rows).succeeds()
		correct(invalid).with("--again").storesNothing()
	}},

	{"values that the cluster has refused", func(u *historyUser) {
		rows := u.routed(u.requests(u.now-anHour, 300, 2, "ab"), "x", "y", "z")
		rows[0].route, rows[1].route = "x", "y"
		isRefused := func(m fileRow) bool { return m.route == "z" }

		u.restartMember(server.Limits{Metrics: 2})
		original := u.load(rows[:200])
		original.stores(rows[:200].where(func(m fileRow) bool { return !isRefused(m) }), cli.ExitRefused)

		// Only the saved file adds the values, and only once. The original keeps reporting them.
		u.restartMember(server.Limits{})
		original.stores(nil, cli.ExitRefused)
		saved, grown := u.loadSketches(original.file()+".refused.jsonl", rows[:200].where(isRefused)), u.load(rows)
		for _, isSaved := range inAnyOrder(u.random, true, true, false) {
			if isSaved {
				saved.succeeds()
			} else {
				grown.stores(rows[200:], cli.ExitRefused)
			}
		}

		// After a delete, both files have the missing values. Only the original restores them.
		u.delete(rows[50:120])
		for _, isSaved := range inAnyOrder(u.random, true, false) {
			if isSaved {
				saved.with("--again").stores(nil, cli.ExitOK, cli.ExitFailure)
			} else {
				grown.with("--again").stores(rows, cli.ExitOK, cli.ExitRefused)
			}
		}
	}},

	{"a row from the future in a daily log", func(u *historyUser) {
		days := u.requests(u.old, 300, 900, "a").split(100)
		future := u.requests(u.now+999*aDay, 1, 1, "a")
		u.load(slices.Concat(days[0], future)).stores(days[0], cli.ExitRefused)
		u.load(days[1]).succeeds()
		u.load(days[2]).succeeds()
	}},
}

// upgradeHistories begin with loads of 0.11.0, which the ledger does not have.
var upgradeHistories = []loadHistory{
	{"upgrade: a growing log", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 700, 2, "abc")
		u.atEachStep(10, func(u *historyUser, step int) bool {
			u.loadWithOldRelease(rows[:100], 0, 100)
			u.loadWithOldRelease(rows[:300], 100, oneOf(u.random, 100, 300))

			isKilled := u.load(rows[:400]).killAt(step)
			u.load(rows[:500]).succeeds()
			u.load(rows[500:]).succeeds()
			return isKilled
		})
	}},

	{"upgrade: an interrupted load", func(u *historyUser) {
		rows := u.requests(u.now-3*anHour, rowsPerBatch+1000, 0.1, "abc")
		for _, start := range []int{0, 100} {
			u := u.newUser()
			if start > 0 {
				u.loadWithOldRelease(rows[:start], 0, start)
			}
			u.loadWithOldRelease(rows[:rowsPerBatch+500], start, start+rowsPerBatch)

			u.load(rows[:oneOf(u.random, rowsPerBatch+500, rowsPerBatch+700)]).killAt(u.anyStep())
			u.load(rows).succeeds()
		}
	}},

	{"upgrade: a load of which the cluster has rejected values", func(u *historyUser) {
		rows := u.requests(u.now-anHour, 100, 2, "a")
		f := func(code int, says string, markers ...string) {
			u := u.newUser()
			u.sendAs(u.oldContentID(rows[:95]), rows[:95])
			u.markAsOldRelease(deriveOldID("done", u.oldContentID(rows)), append(markers, "")...)
			for range 2 {
				u.load(rows).stores(nil, code).says(says)
			}
		}

		counted := []string{"rejected", "counted", "rejected bit 0", "rejected bit 2"}
		f(cli.ExitRefused, "rejected 5 values in an earlier load", counted...)
		f(cli.ExitRefused, "may lack some of 100 rows", "rejected")
	}},

	{"upgrade: the next rotated log, and the old one again", func(u *historyUser) {
		files := u.requests(u.now-aDay, 600, 2, "a").split(300)
		early, late := u, u.newUser()
		for _, u := range []*historyUser{early, late} {
			u.loadWithOldRelease(files[0], 0, 300)
			u.load(files[1]).succeeds()
		}

		// The markers expire after a week, unless a load has entered their file in the ledger.
		early.load(files[0]).succeeds()
		u.passDays(10)
		early.load(files[0]).succeeds()
		late.load(files[0]).isRefused()
	}},

	{"upgrade: an old file again, once it shares its bucket with a new one", func(u *historyUser) {
		hours := u.sensor(u.midnight(1), 2*anHour, 60, "ab").split(120)
		u.loadWithOldRelease(hours[0], 0, 120)
		u.load(hours[1]).succeeds()

		u.passDays(100)
		u.load(hours[0]).isRefused()
	}},
}

// limitHistories pin the limits that the design of package load states. A measurement counts twice, or is lost.
var limitHistories = []loadHistory{
	{"limit: a file that repeats its own rows", func(u *historyUser) {
		rows := u.requests(u.old, 200, 5, "a")
		u.load(rows[:120]).succeeds()
		u.expectTwice(rows[100:120])
		u.load(slices.Concat(rows[:120], rows[100:])).succeeds()
	}},

	{"limit: a short overlap whose values have changed", func(u *historyUser) {
		rows := u.requests(u.old, 200, 1, "a")
		u.load(slices.Concat(rows[:90], rows[90:110].changed(func(m *fileRow) { m.value++ }))).succeeds()
		u.load(rows[90:]).succeeds()
	}},

	{"limit: a repeat with another value for a label", func(u *historyUser) {
		rows := u.requests(u.old, 100, 1, "a")
		u.load(u.routed(rows, "typo")).succeeds()
		u.load(u.routed(rows, "home")).succeeds()
	}},

	{"limit: another --node after a week", func(u *historyUser) {
		rows := u.requests(u.old, 100, 1, "a")
		onNode := func(node string) loadCommand {
			read := rows.changed(func(m *fileRow) { m.node = node })
			return u.loadText(rows.csv(), read, "--node-column=none", "--node", node)
		}
		onNode("typo").succeeds()
		onNode("web").isRefused()

		u.passDays(8)
		onNode("web").succeeds()
	}},

	{"limit: an import into the bucket of a load, and then its log", func(u *historyUser) {
		day := u.midnight(120)
		u.load(u.sensor(day+3*anHour, anHour, 120, "ab")).succeeds()

		imported := u.sensor(day+5*anHour, anHour, 120, "ab")
		u.send(imported)
		u.expectTwice(imported)
		u.load(imported).succeeds()
	}},

	{"limit: a tail with a further row in a deleted second", func(u *historyUser) {
		rows := u.sensor(u.now-anHour, 1000, 10, "aa").changed(func(m *fileRow) { m.hasID = true })
		u.loadTail(rows[:101]).succeeds()
		u.delete(rows[80:101])
		u.loadTail(rows[50:], "--judge-new-rows").stores(rows[102:], cli.ExitOK).says("--again")
	}},

	{"limit: identical lines on both sides of a rotation", func(u *historyUser) {
		// The log has no IDs, and three equal lines in each second. The first file ends after one of them.
		rows := u.sensor(u.now-anHour, 200, 1, "aaa").changed(func(m *fileRow) { m.value = 1 })
		u.load(rows[:301]).succeeds()
		u.load(rows[301:]).stores(rows[302:], cli.ExitOK).says("skipped")
	}},
}
