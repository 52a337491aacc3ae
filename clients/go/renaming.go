package tallymq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"tallymq.example/tallymq/internal/tables"
	pb "tallymq.example/tallymq/tallymqv1"
)

// A handler's group defaults to the service's name. Under a new name the group would start at the beginning of the
// topic, and the inbox rows of the old group would not count for it.

const (
	groupAskTimeout = 2 * time.Second
	// scanTimeout limits a scan of the inbox, which has no index by topic.
	scanTimeout = 10 * time.Second
	// scanFailuresMax is how often a scan may fail on a database that begins transactions. Its cause is then taken to last.
	scanFailuresMax = 3
	// rescanPause keeps the repeats of such a scan, or of one that is too slow, from loading the database.
	rescanPause = time.Minute
)

var errRenamed = errors.New("tallymq: Config.RefuseRenamed has refused a handler")

// groupState is what the broker says about a group on one topic.
type groupState int

const (
	groupUnknown groupState = iota // the broker has given no complete answer
	groupNew                       // the group has never been given a message of the topic
	groupStarted
)

// renameCheck looks for signs that the default group of a handler replaces another group. It must end before the
// consumer subscribes, because the broker then no longer calls the group new.
type renameCheck struct {
	db    *database
	gate  *gate
	place tables.Inbox
	// ownGroups are the groups in which the store consumes the topic.
	ownGroups []string
}

// renameCheckOf returns the check for a handler, or nil if the program has named its group.
func (s *Store[Tx]) renameCheckOf(in *inbox[Tx]) *renameCheck {
	if !in.hasDefaultGroup {
		return nil
	}
	check := &renameCheck{db: s.db, gate: s.gate, place: in.place}
	for _, other := range s.handlers {
		if other.place.Topic == in.place.Topic {
			check.ownGroups = append(check.ownGroups, other.place.Group)
		}
	}
	return check
}

// run returns once the consumer may subscribe or ctx has ended. It returns errRenamed if the consumer is refused.
func (r *renameCheck) run(ctx context.Context, k *consumer) error {
	refuses := r.db.client.config.RefuseRenamed
	var (
		former   string
		scanErr  error
		nextScan time.Time
	)
	for retries := 0; ; retries++ {
		state, askErr := r.askBroker(ctx)
		if state == groupStarted {
			return nil
		}
		if former == "" && !time.Now().Before(nextScan) {
			former, scanErr = r.awaitFormerGroup(ctx, k)
			nextScan = time.Now().Add(rescanPause)
		}
		switch {
		case ctx.Err() != nil || scanErr == nil && former == "":
			return nil
		case scanErr != nil && (!refuses || tables.IsForbidden(scanErr)):
			k.log.Warn("tallymq: a group starts without the check for a renamed service, because the inbox cannot be "+
				"scanned; setting HandlerOptions.Group skips that check", "error", scanErr)
			return nil
		case scanErr != nil:
			r.reportWait(k, "a complete scan of the inbox", "the old name", scanErr)
		case state == groupUnknown && refuses:
			awaited := "the broker to say whether it is new, because the inbox has rows of the group " + former
			r.reportWait(k, awaited, strconv.Quote(former), askErr)
		default:
			return r.reportRename(k, former)
		}
		if !sleep(ctx, backoff(retries+3, outagePauseMax)) {
			return nil
		}
	}
}

// reportWait names a wait and its cure, in Health and in the log.
func (r *renameCheck) reportWait(k *consumer, awaited, oldName string, cause error) {
	awaited += fmt.Sprintf("; set HandlerOptions.Group to %s if the service was renamed, or else to %q", oldName, r.place.Group)
	k.noteWait(awaited)
	k.logRarely(slog.LevelWarn, "tallymq: a group waits for "+awaited, cause)
}

// reportRename names the former group, and returns errRenamed if the consumer is refused.
func (r *renameCheck) reportRename(k *consumer, former string) error {
	client := r.db.client
	problem := fmt.Sprintf("This database has applied messages of %[1]q as group %[2]q, and none as the default group "+
		"%[3]q, which would apply them again. If the service was renamed, set HandlerOptions.Group to %[2]q. If it does "+
		"other work, set HandlerOptions.Group to %[3]q.", r.place.Topic, former, r.place.Group)
	client.renameProblems.Store(problem, nil)
	k.log.Error("tallymq: " + problem)
	if client.config.RefuseRenamed {
		return fmt.Errorf("%w. %s", errRenamed, problem)
	}
	return nil
}

// askBroker returns the group's state, and the cause if that is unknown.
func (r *renameCheck) askBroker(ctx context.Context) (groupState, error) {
	ctx, cancel := context.WithTimeout(ctx, groupAskTimeout)
	defer cancel()
	var reply pb.GetGroupReply
	err := r.db.client.broker.callAny(ctx, pb.Admin_GetGroup_FullMethodName, &pb.GetGroupRequest{Name: r.place.Group}, &reply)
	isStarted := func(queue *pb.GroupQueue) bool { return queue.Topic == r.place.Topic && !queue.Unstarted }
	switch {
	case errors.Is(err, &Error{Name: "UNKNOWN_GROUP"}):
		return groupNew, nil
	case err != nil:
		return groupUnknown, err
	case slices.ContainsFunc(reply.GetGroup().GetQueues(), isStarted):
		return groupStarted, nil
	case len(reply.MissingShards) > 0:
		return groupUnknown, errLeaderless
	}
	return groupNew, nil
}

// awaitFormerGroup returns a group that has applied the topic in place of the default group, or "" if there is none. It
// waits out an outage of the database, and returns an error that a prompt repeat will not cure.
func (r *renameCheck) awaitFormerGroup(ctx context.Context, k *consumer) (string, error) {
	k.noteWait("the database")
	failures := 0
	for retries := 0; ; retries++ {
		former, err := r.scan(ctx)
		if err == nil || ctx.Err() != nil {
			return former, err
		}
		var waits *outage
		if errors.As(err, &waits) {
			k.logRarely(slog.LevelWarn, "tallymq: a consumer waits for the database before its first message", err)
		} else {
			failures++
			isSlow := errors.Is(err, context.DeadlineExceeded) || tables.IsStatementTimeout(err)
			if isSlow || tables.IsForbidden(err) || failures == scanFailuresMax {
				return "", err
			}
		}
		if !sleep(ctx, backoff(retries+3, outagePauseMax)) {
			return "", ctx.Err()
		}
	}
}

// scan asks the inbox once. It returns an *outage for a failure that would stop the handler too.
func (r *renameCheck) scan(ctx context.Context) (former string, err error) {
	if !r.gate.enter(ctx, r.place.Topic) {
		return "", ctx.Err()
	}
	defer r.gate.leave(r.place.Topic)
	hasBegun := false
	err = r.db.read(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
		hasBegun = true
		ctx, cancel := context.WithTimeout(ctx, scanTimeout)
		defer cancel()
		former, err = conn.FormerGroup(ctx, r.place, r.ownGroups)
		if err != nil && tables.IsPastDeadline(ctx) {
			return fmt.Errorf("%w: %w", context.DeadlineExceeded, err) // Each driver has its own error for that.
		}
		return err
	})
	if err != nil && (!hasBegun || tables.IsLocked(err)) {
		return "", &outage{cause: err}
	}
	return former, err
}
