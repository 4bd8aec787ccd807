#!/usr/bin/env bash
# PyAV 18.1.1 (PyPI, bundles FFmpeg) and libopencore-amrnb 0.1.6-1 (Debian): decoding an AMR voice message.
#
# Expected: FFmpeg decodes the AMR voice messages that phones record.
# Actual: decoding stops at the first pause. During silence, a phone may send occasional short comfort noise frames
# instead of a full frame every 20 ms. FFmpeg's native decoder fails on them with "not yet implemented", while
# opencore-amr decodes them.
# Advice: to convert voice messages, use an FFmpeg build with opencore-amr and select that decoder by name. Test with a
# recording that has pauses. A decoder error does not prove that the upload is corrupt.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 apt-get download -qq libopencore-amrnb0=0.1.6-1 2>/dev/null || exit 2
dpkg-deb -x libopencore-amrnb0_*.deb .
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib \
    --no-deps av==18.1.1 || exit 2

cat > play.py <<'PY'
import ctypes, glob, math
import av

amr = ctypes.CDLL(glob.glob("usr/lib/*/libopencore-amrnb.so.0")[0])
amr.Encoder_Interface_init.restype = amr.Decoder_Interface_init.restype = ctypes.c_void_p
Samples = ctypes.c_short * 160  # 20 ms


def record(loud, pauses):
    """Encodes one frame per item of `loud`: a tone or silence. `pauses` enables short frames during silence (DTX)."""
    state = ctypes.c_void_p(amr.Encoder_Interface_init(int(pauses)))
    frames = []
    for n, tone in enumerate(loud):
        samples = Samples(*(int(8000 * tone * math.sin((160 * n + i) / 3)) for i in range(160)))
        out = ctypes.create_string_buffer(64)
        length = amr.Encoder_Interface_Encode(state, 7, samples, out, 0)  # 7: 12.2 kbit/s
        frames.append(out.raw[:length])
    return frames


def opencore(frames):
    state = ctypes.c_void_p(amr.Decoder_Interface_init())
    samples = Samples()
    audible = []
    for frame in frames:
        amr.Decoder_Interface_Decode(state, frame, samples, 0)
        audible.append(max(samples) > 2000)
    return audible


def ffmpeg(frames):
    with open("voice.amr", "wb") as file:
        file.write(b"#!AMR\n" + b"".join(frames))
    audible, error = [], ""
    try:
        for frame in av.open("voice.amr").decode(audio=0):
            audible.append(max(memoryview(frame.planes[0]).cast("B").cast("f")) > 0.06)
    except av.FFmpegError as raised:
        error = f", then {type(raised).__name__}"
    return audible, error


for pauses in False, True:
    frames = record([True] * 50 + [False] * 50 + [True] * 50, pauses)
    audible, error = ffmpeg(frames)
    seconds = lambda audible: f"{round(sum(audible) / 50)} s of tone"
    opencore_result = seconds(opencore(frames))
    print(f"shorter frames in silence: {pauses}. opencore: {opencore_result}; FFmpeg: {seconds(audible)}{error}")
PY

expected='shorter frames in silence: False. opencore: 2 s of tone; FFmpeg: 2 s of tone
shorter frames in silence: True. opencore: 2 s of tone; FFmpeg: 1 s of tone, then PatchWelcomeError'
actual=$(PYTHONPATH=lib timeout 20 python3 play.py 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
