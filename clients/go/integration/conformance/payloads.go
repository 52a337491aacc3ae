package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"time"

	"tallymq.example/tallymq"
)

// payload is a message's content, as commands and events state it.
type payload struct {
	Label  string        `json:"label,omitempty"`
	Text   *string       `json:"text,omitempty"`
	Values *quotedValues `json:"values,omitempty"`
}

// values is a typed body, as an application would declare it.
type values struct {
	Name   string      `json:"name"`
	ID     int64       `json:"id"`
	Amount json.Number `json:"amount"`
	Time   time.Time   `json:"time"`
}

// quotedValues has the same fields, each as a JSON string.
type quotedValues struct {
	Name   string      `json:"name"`
	ID     int64       `json:"id,string"`
	Amount json.Number `json:"amount,string"`
	Time   time.Time   `json:"time"`
}

// fields are the optional parts of a message.
type fields struct {
	Tag         string
	Headers     map[string]string
	SearchKeys  []string `json:"search_keys"`
	Priority    int
	DeliverAtMs int64 `json:"deliver_at_ms"`
}

func messageOf(c command) tallymq.Message {
	message := plainMessageOf(c)
	if f := c.Fields; f != nil {
		message.Tag = f.Tag
		maps.Copy(message.Headers, f.Headers)
		message.SearchKeys = f.SearchKeys
		message.Priority = f.Priority
		message.DeliverAt = time.UnixMilli(f.DeliverAtMs)
	}
	return message
}

func plainMessageOf(c command) tallymq.Message {
	switch {
	case c.Text != nil:
		return tallymq.Message{Topic: c.Topic, Key: c.Key, Body: []byte(*c.Text)}
	case c.Values != nil:
		return must(tallymq.JSON(c.Topic, c.Key, values(*c.Values)))
	}
	return must(tallymq.JSON(c.Topic, c.Key, payload{Label: c.Label}))
}

func payloadOf(m *tallymq.Delivery, kind string) (payload, error) {
	read := payload{Label: m.Key}
	switch kind {
	case "text":
		text := string(m.Body)
		read.Text = &text
	case "values":
		var typed values
		if err := json.Unmarshal(m.Body, &typed); err != nil {
			return read, fmt.Errorf("the body has no values: %T", err)
		}
		typed.Time = typed.Time.UTC()
		read.Values = (*quotedValues)(&typed)
	default:
		check(json.Unmarshal(m.Body, &read))
	}
	return read, nil
}
