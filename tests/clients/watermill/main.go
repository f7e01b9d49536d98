// Runs the publisher and the subscriber of watermill-redisstream with their defaults, with and without a consumer group.
// The argument is the server's address.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-redisstream/pkg/redisstream"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/redis/go-redis/v9"
)

// strictLogger ends the program at errors that the subscriber would only log.
type strictLogger struct{ watermill.NopLogger }

func (strictLogger) Error(what string, err error, _ watermill.LogFields) { log.Fatal(what, ": ", err) }

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func exchange(topic, group string) {
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	publisher, err := redisstream.NewPublisher(redisstream.PublisherConfig{Client: client}, strictLogger{})
	check(err)
	config := redisstream.SubscriberConfig{Client: client, ConsumerGroup: group}
	subscriber, err := redisstream.NewSubscriber(config, strictLogger{})
	check(err)
	messages, err := subscriber.Subscribe(context.Background(), topic)
	check(err)
	publish := func(number int) {
		sent := message.NewMessage(strconv.Itoa(number), []byte{0xff, byte(number)})
		sent.Metadata.Set("topic", topic)
		check(publisher.Publish(topic, sent))
	}
	for expected := 0; expected <= 20; {
		select {
		case got := <-messages:
			got.Ack()
			if got.UUID == "0" && expected > 0 {
				continue
			}
			if got.Payload[1] != byte(expected) || got.Metadata.Get("topic") != topic {
				log.Fatalf("expected message %d, got %v", expected, got)
			}
			expected++
			publish(expected)
		case <-time.After(50 * time.Millisecond):
			// Until its first message, a subscriber without a group misses what arrives between two reads.
			if expected == 0 {
				publish(0)
			}
		}
	}
}

func main() {
	time.AfterFunc(80*time.Second, func() { log.Fatal("messages are missing") })
	exchange("example.fanout", "")
	exchange("example:jobs", "workers")
}
