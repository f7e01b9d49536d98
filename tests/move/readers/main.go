// readers CLIENT ADDRESS TOPIC..: see test_clients.py.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func printRecord(topic string, offset int64, timestamp time.Time, key, value []byte) {
	fmt.Println("record", topic, offset, timestamp.UnixMilli(), string(key), string(value))
}

// kafka-go delivers transaction markers and aborted records as messages, even with ReadCommitted.
func readWithKafkaGo(address, topic string) {
	config := kafka.ReaderConfig{Brokers: []string{address}, Topic: topic, IsolationLevel: kafka.ReadCommitted}
	reader := kafka.NewReader(config)
	for {
		message, err := reader.ReadMessage(context.Background())
		check(err)
		if message.Key[0] == 0 {
			fmt.Println("marker", topic, message.Offset)
		} else {
			printRecord(topic, message.Offset, message.Time, message.Key, message.Value)
		}
		fmt.Println("position", topic, reader.Offset())
	}
}

// Sarama does not show its position. It commits the offset after the last message.
func readWithSarama(address, topic string) {
	config := sarama.NewConfig()
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.Return.Errors = true
	consumer, err := sarama.NewConsumer([]string{address}, config)
	check(err)
	partition, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
	check(err)
	for {
		select {
		case err := <-partition.Errors():
			panic(err)
		case message := <-partition.Messages():
			printRecord(topic, message.Offset, message.Timestamp, message.Key, message.Value)
			fmt.Println("position", topic, message.Offset+1)
		}
	}
}

// franz-go shows that it has passed a marker only with KeepControlRecords.
func readWithFranzGo(address, topic string) {
	isolation := kgo.FetchIsolationLevel(kgo.ReadCommitted())
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumeTopics(topic), isolation, kgo.KeepControlRecords())
	check(err)
	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		for _, record := range fetches.Records() {
			if !record.Attrs.IsControl() {
				printRecord(topic, record.Offset, record.Timestamp, record.Key, record.Value)
			}
			fmt.Println("position", topic, record.Offset+1)
		}
	}
}

func main() {
	clients := map[string]func(address, topic string){
		"kafka-go": readWithKafkaGo,
		"Sarama":   readWithSarama,
		"franz-go": readWithFranzGo,
	}
	for _, topic := range os.Args[3:] {
		go clients[os.Args[1]](os.Args[2], topic)
	}
	select {}
}
