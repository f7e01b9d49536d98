"""Changes Kafka's files, to make records and faults that no client can make."""

from kafka.record.util import calc_crc32c

# Fields in the header of a record batch.
LENGTH = slice(8, 12)
MAGIC = 16
CHECKSUM = slice(17, 21)
ATTRIBUTES = slice(21, 23)
TIMESTAMPS = slice(27, 43)
PRODUCER_ID = slice(43, 51)


def split_batches(data):
    batches = []
    while data:
        size = LENGTH.stop + int.from_bytes(data[LENGTH], "big")
        batches.append(data[:size])
        data = data[size:]
    return batches


def with_field(batch, field, value):
    return batch[: field.start] + value + batch[field.stop :]


def with_time(batch, milliseconds):
    return with_field(batch, TIMESTAMPS, 2 * milliseconds.to_bytes(8, "big", signed=True))


class Segment:
    """The first segment of partition 0. A running Kafka serves a change at once."""

    def __init__(self, kafka, topic):
        self.file = kafka.data / f"{topic}-0" / f"{0:020}.log"
        self.batches = split_batches(self.file.read_bytes())

    def replace(self, index, batch, fixes_checksum=True):
        assert len(batch) == len(self.batches[index])
        if fixes_checksum:
            batch = with_field(batch, CHECKSUM, calc_crc32c(batch[CHECKSUM.stop :]).to_bytes(4, "big"))
        with self.file.open("r+b") as file:
            file.seek(sum(map(len, self.batches[:index])))
            file.write(batch)

    def truncate(self, batches):
        """Keeps so many batches. Kafka must be stopped."""
        self.file.write_bytes(b"".join(self.batches[:batches]))
