"""Stub of the package `sentence_transformers`, which runs the tutorial without a download."""

import re
import zlib

DIMENSIONS = 384


class Embedding(list):
    def tolist(self):
        return list(self)


class SentenceTransformer:
    def __init__(self, name):
        assert name == "sentence-transformers/all-MiniLM-L6-v2"

    def encode(self, text):
        """Counts the hashed words of a text, or of each text of a list."""
        if not isinstance(text, str):
            return [self.encode(it) for it in text]
        vector = Embedding([0.0] * DIMENSIONS)
        for position, word in enumerate(re.findall(r"\w+", text.lower())):
            # Unequal weights avoid equal distances, which make recall ambiguous.
            vector[zlib.crc32(word.encode()) % DIMENSIONS] += 1 + position / 17
        return vector
