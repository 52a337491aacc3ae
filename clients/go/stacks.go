package tallymq

import (
	"runtime"
	"strings"
)

// stackBytesMax limits a dump of all stacks. Goroutines beyond it are not seen.
const stackBytesMax = 64 << 20

const errgroupFrame = "golang.org/x/sync/errgroup.(*Group)."

// goroutineID is a goroutine's number, as stack traces print it.
type goroutineID string

func currentGoroutine() goroutineID {
	var head [32]byte
	return goroutineAfter(string(head[:runtime.Stack(head[:], false)]), "goroutine ")
}

// goroutineAfter returns the number that follows a label in a stack trace, or "".
func goroutineAfter(trace, label string) goroutineID {
	_, rest, _ := strings.Cut(trace, label)
	return goroutineID(strings.TrimSuffix(rest, strings.TrimLeft(rest, "0123456789")))
}

// goroutinesBlockedIn returns the goroutines whose stack trace has a frame, and those that wait for such a goroutine
// in an errgroup. It pauses the whole process.
func goroutinesBlockedIn(frame string) map[goroutineID]bool {
	traces := map[goroutineID]string{}
	for trace := range strings.SplitSeq(dumpStacks(), "\n\n") {
		traces[goroutineAfter(trace, "goroutine ")] = trace
	}
	blocked := map[goroutineID]bool{}
	for id, trace := range traces {
		for isBlocked := strings.Contains(trace, frame); isBlocked && !blocked[id]; {
			blocked[id] = true
			isInGroup := strings.Contains(traces[id], "created by "+errgroupFrame)
			id = goroutineAfter(traces[id], " in goroutine ")
			isBlocked = isInGroup && waitsForGroup(traces[id])
		}
	}
	return blocked
}

func waitsForGroup(trace string) bool {
	return strings.Contains(trace, errgroupFrame+"Wait(") || strings.Contains(trace, errgroupFrame+"Go(")
}

func dumpStacks() string {
	for size := runtime.NumGoroutine() * 4096; ; size *= 4 {
		buffer := make([]byte, min(size, stackBytesMax))
		if length := runtime.Stack(buffer, true); length < len(buffer) || size >= stackBytesMax {
			return string(buffer[:length])
		}
	}
}
