"""Random values that prefer the edges of their types."""

import math
import random
import struct


def integer(bits, signed=True):
    low, high = (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1) if signed else (0, 2**bits - 1)
    return random.choice([low, high, 0, random.randint(low, high), random.randint(max(low, -200), 200)])


def floating(code):
    """A number of the type that `struct` knows by this code."""
    (any_bits,) = struct.unpack(code, random.randbytes(struct.calcsize(code)))
    number = random.choice([any_bits, any_bits, 0.1, -0.0, 5.0, 123456789.0, math.inf, -math.inf, math.nan])
    return struct.unpack(code, struct.pack(code, number))[0]


def text():
    return "".join(random.choices('ab Z09"\\/\n\0é€😀\u2028', k=random.randint(0, 8)))


def names(least, most):
    """Distinct names of members, most of them unusual."""
    known = ["plain", "username", "user_name", "userName", "a-b", "a b", "a/b~", "1st", "größe", "type", "properties"]
    return random.sample(known, random.randint(least, most))


def data():
    return random.randbytes(random.randint(0, 8))


def few(depth):
    """A range for the items of a list. Deep lists are empty."""
    return range(random.randint(0, 2) if depth < 5 else 0)


class Float32(float):
    """Equals each number that names the same 32 bits."""

    def __eq__(self, other):
        return isinstance(other, (int, float)) and struct.pack("f", self) == struct.pack("f", other)
