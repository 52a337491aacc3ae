package tallymq

import (
	"context"
	"sync"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

// unreadFilterMark is what a consumer states until it has read its mark.
const unreadFilterMark = "unread"

// filterMark keeps a record of the group's filter in the inbox, so that the broker can tell if a restore has lost
// that filter.
type filterMark struct {
	db    *database
	place tables.Inbox

	mu     sync.Mutex
	isRead bool
	// stored is the highest mark in the inbox, and told the highest in a reply.
	stored, told string
}

// value returns what the consumer states.
func (m *filterMark) value() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.isRead {
		return unreadFilterMark
	}
	return max(m.stored, m.told)
}

// learn takes the mark of a reply.
func (m *filterMark) learn(mark string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.told = max(m.told, mark)
}

// isDue reports whether the mark must be read or stored.
func (m *filterMark) isDue() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.isRead || m.told > m.stored
}

// exchange reads the mark once, and stores a higher one of a reply. After an error, the next claim tries again.
func (m *filterMark) exchange(ctx context.Context) {
	m.mu.Lock()
	isRead := m.isRead
	stored := m.stored
	told := m.told
	m.mu.Unlock()
	if !isRead {
		err := m.db.read(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
			stored, err = conn.FilterMark(ctx, m.place)
			return err
		})
		if err != nil {
			return
		}
		m.setStored(stored)
	}
	if told <= stored {
		return
	}
	err := m.db.own(ctx, func(ctx context.Context, conn tables.Conn) error {
		return conn.StoreFilterMark(ctx, m.place, told, time.Now().UnixMilli())
	})
	if err == nil {
		m.setStored(told)
	} else if ctx.Err() == nil {
		m.db.client.log.Warn("tallymq: the inbox cannot record a group's filter", "group", m.place.Group, "error", err)
	}
}

func (m *filterMark) setStored(mark string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.isRead = true
	m.stored = mark
}
