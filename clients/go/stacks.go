package tallymq

import (
	"runtime"
	"strings"
)

// stackBytesMax limits a dump of all stacks. Goroutines beyond it are not seen.
const stackBytesMax = 64 << 20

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

// goroutinesIn returns the goroutines whose stack trace has a frame, and the goroutines that have started those,
// directly or not. It pauses the whole process.
func goroutinesIn(frame string) (inside, ancestors map[goroutineID]bool) {
	inside = map[goroutineID]bool{}
	parents := map[goroutineID]goroutineID{}
	for trace := range strings.SplitSeq(dumpStacks(), "\n\n") {
		id := goroutineAfter(trace, "goroutine ")
		parents[id] = goroutineAfter(trace, " in goroutine ")
		if strings.Contains(trace, frame) {
			inside[id] = true
		}
	}
	ancestors = map[goroutineID]bool{}
	for id := range inside {
		for id = parents[id]; id != "" && !ancestors[id]; id = parents[id] {
			ancestors[id] = true
		}
	}
	return inside, ancestors
}

func dumpStacks() string {
	for size := runtime.NumGoroutine() * 2048; ; size *= 4 {
		buffer := make([]byte, min(size, stackBytesMax))
		if length := runtime.Stack(buffer, true); length < len(buffer) || size >= stackBytesMax {
			return string(buffer[:length])
		}
	}
}
