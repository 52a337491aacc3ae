package tallymq

import (
	"context"
	"fmt"
	"reflect"
	"runtime"
	"slices"
)

type isImmediate struct{}

// Immediate returns a context with which Client.Publish logs no warning inside a transaction. Use it for a message that
// is meant to go out even if the transaction rolls back.
func Immediate(ctx context.Context) context.Context {
	return context.WithValue(ctx, isImmediate{}, true)
}

// warnInTransaction warns once about each line that calls Client.Publish where it probably means Out.Publish.
func (c *Client) warnInTransaction(ctx context.Context, topic string) {
	isInside := ctx.Value(inHandler{}) != nil || c.database.Load() != nil && isStackMarked()
	if !isInside || ctx.Value(isImmediate{}) != nil {
		return
	}
	_, file, line, _ := runtime.Caller(2)
	c.warnCallerOnce(fmt.Sprint(file, ":", line), "tallymq: Client.Publish sends at once inside a database transaction: "+
		"the message is sent even if the transaction rolls back, and again if it is retried. Use out.Publish, or "+
		"tallymq.Immediate(ctx) if this is meant", "topic", topic)
}

// markStack runs the function of a transaction. Transact passes no context to that function, so only the stack shows
// that a call comes from there. Nothing but the warning depends on this mark.
//
//go:noinline
func markStack(work func() error) error { return work() }

func isStackMarked() bool {
	var callers [32]uintptr
	count := runtime.Callers(4, callers[:])
	mark := reflect.ValueOf(markStack).Pointer()
	return slices.ContainsFunc(callers[:count], func(pc uintptr) bool {
		function := runtime.FuncForPC(pc - 1)
		return function != nil && function.Entry() == mark
	})
}
