package testenv

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// hangTimeout is the real time after which a test in fake time is considered hung. The longest such
// test takes 90 s under the race detector, and several times that on a busy machine. A larger value
// would let the default timeout of go test come first, which prints no cause.
const hangTimeout = 8 * time.Minute

// InFakeTime runs a test under synctest.Test, and panics with the goroutines' stacks if the test
// hangs. It uses a real-time timer, because the fake clock stops while a goroutine spins or waits
// for a mutex. Such goroutines are listed last.
func InFakeTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	bubble := make(chan string, 1)
	watchdog := time.AfterFunc(hangTimeout, func() {
		panic(fmt.Sprintf("%s hangs in fake time\n\n%s", t.Name(), describeBubble(<-bubble)))
	})
	defer watchdog.Stop()
	synctest.Test(t, func(t *testing.T) {
		bubble <- currentBubble()
		test(t)
	})
}

// currentBubble returns the text that marks the caller's synctest bubble in a stack trace.
func currentBubble() string {
	header := make([]byte, 256)
	return string(regexp.MustCompile(`synctest bubble \d+\]`).Find(header[:runtime.Stack(header, false)]))
}

// describeBubble returns the stacks of a synctest bubble's goroutines. The goroutines that keep its
// fake clock from advancing come last.
func describeBubble(bubble string) string {
	dump := make([]byte, 64<<20)
	var blocked, active []string
	for stack := range strings.SplitSeq(string(dump[:runtime.Stack(dump, true)]), "\n\n") {
		switch header, _, _ := strings.Cut(stack, "\n"); {
		case !strings.Contains(header, bubble):
		case strings.Contains(header, "(durable)"):
			blocked = append(blocked, stack)
		default:
			active = append(active, stack)
		}
	}
	return fmt.Sprintf("%s\n\ngoroutines that stop the clock: %d\n\n%s\n", strings.Join(blocked, "\n\n"), len(active), strings.Join(active, "\n\n"))
}
