package altair

import (
	"context"
	"errors"
	"net/http"
	"net/url"
)

// Topic describes a topic to create. Zero values select the broker's defaults.
type Topic struct {
	Name              string `json:"name"`
	Partitions        int    `json:"partitions,omitempty"`
	ReplicationFactor int    `json:"replication_factor,omitempty"`
	// Config holds topic settings, such as "retention": "7d".
	Config map[string]string `json:"config,omitempty"`
	Labels map[string]string `json:"labels,omitempty"`
}

// topicDocument is the broker's description of a topic.
type topicDocument struct {
	ID string `json:"topic_id"`
}

func (d *topicDocument) isComplete() bool { return d.ID != "" }

// CreateTopic creates a topic, or fails with [ErrTopicExists]. That error is also possible if the response to an
// earlier attempt of the same call was lost; it then matches [ErrOutcomeUnknown] too.
func (c *Client) CreateTopic(ctx context.Context, topic Topic) error {
	var created topicDocument
	request := &call{method: http.MethodPost, path: "/topics", result: &created, isComplete: created.isComplete, isIdempotent: true}
	return c.sendJSON(ctx, request, topic)
}

// EnsureTopic creates a topic unless it exists, in which case it changes nothing and needs no create permission.
func (c *Client) EnsureTopic(ctx context.Context, topic Topic) error {
	if topic.Name != "" {
		var existing topicDocument
		err := c.getJSON(ctx, "/topics/"+url.PathEscape(topic.Name), &existing, existing.isComplete)
		if !errors.Is(err, ErrUnknownTopic) {
			return err
		}
	}
	if err := c.CreateTopic(ctx, topic); !errors.Is(err, ErrTopicExists) {
		return err
	}
	return nil
}
