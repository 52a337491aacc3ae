package tallymq

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
)

// ID identifies a message, and the transaction of a half message.
type ID [16]byte

func newID(instance uint64, sequence, position uint32) (id ID) {
	binary.BigEndian.PutUint64(id[:], instance)
	binary.BigEndian.PutUint32(id[8:], sequence)
	binary.BigEndian.PutUint32(id[12:], position)
	return id
}

// String returns the 32 hexadecimal digits that the `tallymq` command takes.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText returns the same digits, for JSON and logs.
func (id ID) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, id[:]), nil }

// UnmarshalText reads those digits. It ignores the hyphens that a UUID column adds.
func (id *ID) UnmarshalText(text []byte) error {
	raw, err := hex.AppendDecode(nil, bytes.ReplaceAll(text, []byte("-"), nil))
	if err != nil || len(raw) != len(id) {
		return fmt.Errorf("tallymq: an id has 32 hexadecimal digits, unlike %.40q", text)
	}
	*id = ID(raw)
	return nil
}

// UnmarshalJSON reads those digits, or an array of the 16 bytes.
func (id *ID) UnmarshalJSON(data []byte) error {
	if !bytes.HasPrefix(data, []byte(`"`)) {
		return json.Unmarshal(data, (*[16]byte)(id))
	}
	var text string
	if err := json.Unmarshal(data, &text); err != nil {
		return err
	}
	return id.UnmarshalText([]byte(text))
}

// Scan reads an id from SQL: its digits, its 16 bytes, or NULL as the zero id. To write one, pass id.String() or id[:].
func (id *ID) Scan(value any) error {
	switch value := value.(type) {
	case nil:
		*id = ID{}
		return nil
	case string:
		return id.UnmarshalText([]byte(value))
	case []byte:
		if len(value) != len(id) {
			return id.UnmarshalText(value)
		}
		*id = ID(value)
		return nil
	}
	return fmt.Errorf("tallymq: an id cannot be read from a %T", value)
}

func (id ID) instance() uint64 { return binary.BigEndian.Uint64(id[:]) }
func (id ID) sequence() uint32 { return binary.BigEndian.Uint32(id[8:]) }
