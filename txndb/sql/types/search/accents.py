"""Removes accents and spells ligatures and signs in ASCII, as the extension unaccent of PostgreSQL 15 or 18 does.

Most replacements are derived from a character's Unicode decomposition or name. Results may be stored in indexes, so the
replacements must stay stable.
"""

from __future__ import annotations

import unicodedata
from functools import cache
from typing import Final

from txndb.sql.large_values import converted
from txndb.text.deferred_pattern import DeferredPattern

_REGULAR: Final = """
c0-19e 1a0-1e1 1e4-1fb 200-21f 221 224-249 24c-2ab 300-362 386-3ce 1d00-1d0f 1d18-1d22 1d6b-1d99 1e00-1e9a 1ea0-1f70
1f72 1f74 1f76 1f78 1f7a 1f7c 1f80-1fba 1fbc 1fc2-1fc8 1fca 1fcc 1fd0-1fd2 1fd6-1fda 1fe0-1fe2 1fe4-1fea 1fec 1ff2-1ff8
1ffa 1ffc 2024-2026 203c 2047-2049 2100-211d 2121 2124-2128 212c-217f 2474-24b5 2a74-2c7a 2c7e-2c7f 3371-3377 337a-3394
3399-339e 33a9-33dd a730-a761 a790-a793 a7a0-a7aa fb00-fb06 fe10-fe19 fe30 fe35-fe48 fe50-fe6b ff01-ff5e 1f100-1f129
"""
"""The code points, as hexadecimal ranges, whose replacement `_plain` can derive from Unicode data."""
_IRREGULAR: Final = """
¡! ©(C) «<< \u00ad- ®(R) ±+/- »>> ¼1/4 ½1/2 ¾3/4 ¿? ÐD ×* ÞTH ßss ðd ÷/ þth ıi ĸq ŉ'n ŊN ŋn
ŒOE œoe ƉD ƐE ƖI ȷj ɛe ɟj ɡg ɧh ʥdz ʹ' ʺ" ʻ' ʼ' ʽ' ˂< ˃> ˄^ ˆ^ ˈ' ˋ` ː: ˖+ ˗- ˜~ \u034f ЁЕ
ёе ᴃB ᴆD ᵻI ᵾU ᶓe ẜs ẝs ẞSS ỺLL ỻll ỼV ỽv ‐- ‑- ‒- –- —- ―- ‖|| ‘' ’' ‚, ‛' “" ”" „,, ‟" ′'
″" ‹< ›> ⁄/ ⁅[ ⁆] ⁎* ₠CE ₢Cr ₣Fr. ₤L. ₧Pts ₹Rs ₺TL \u20dd \u20de \u20df \u20e0 \u20e2 \u20e3
\u20e4 ℃°C ℉°F ℌx ℗(P) ℘P ℞Rx ⅐1/7 ⅑1/9 ⅒1/10 ⅓1/3 ⅔2/3 ⅕1/5 ⅖2/5 ⅗3/5 ⅘4/5 ⅙1/6 ⅚5/6 ⅛1/8
⅜3/8 ⅝5/8 ⅞7/8 ⅟1/ ↉0/3 −- ∕/ ∖\\ ∣| ∥|| ≪<< ≫>> ⦅(( ⦆)) 、, 。. 〇0 〈< 〉> 《<< 》>> 〔[ 〕] 〘[ 〙]
〚[ 〛] 〝" 〞" ㎧m/s ㎮rad/s ㏆C/kg ㏗pH ㏞V/m ㏟A/m ꝆL ꝇl ꝤTH ꝥth ꝦTH ꝧth ꝱd ꝲl ꝳm ꝴn ꝵr ꝶR ꝷt ꝹD ꝺd
ꝻF ꝼf ꞆT ꞇt ︑, ︒. ︱- ︲- ︹[ ︺] ︽<< ︾>> ︿< ﹀> ﹑, ﹘- ﹝[ ﹞] ｟(( ｠)) ｡. ､, ￩<- ￫->
"""
"""The replacements that cannot be derived. Each entry is a character followed by its replacement, as in `ßss`."""
_ADDED_IN_18: Final = """
aa b5 ba 2b0 2b2-2b3 2b7-2b8 2e1-2e3 3d0-3d2 3d5-3d6 3f0-3f2 3f4-3f5 3f9 1d2c 1d2e 1d30-1d31 1d33-1d3a 1d3c 1d3e-1d43
1d47-1d49 1d4d 1d4f-1d50 1d52 1d56-1d58 1d5b 1d5d-1d6a 1d9c 1da0 1dbb 1dbf 1f71 1f73 1f75 1f77 1f79 1f7b 1f7d 1fbb
1fbe 1fc9 1fcb 1fd3 1fdb 1fe3 1feb 1ff9 1ffb 2071 207f 2090-2093 2095-209c 2126 212a-212b 213c-213f 2c7c-2c7d
a7f2-a7f4 107a5 1d400-1d546 1d54a-1d6a3 1d6a8-1d6b8 1d6ba-1d6c0 1d6c2-1d6da 1d6e2-1d6f2 1d6f4-1d6fa 1d6fc-1d714
1d71c-1d72c 1d72e-1d734 1d736-1d74e 1d756-1d766 1d768-1d76e 1d770-1d788 1d790-1d7a0 1d7a2-1d7a8 1d7aa-1d7c2
"""
"""The further code points that PostgreSQL 18 replaces, each by its decomposition without accents."""
_FRACTIONS: Final = "¼½¾⅐⅑⅒⅓⅔⅕⅖⅗⅘⅙⅚⅛⅜⅝⅞⅟↉"
"""PostgreSQL 18 puts a space before these, so that 1½ does not become 11/2."""
_LATIN: Final = DeferredPattern(
    r"LATIN (?:(SMALL|CAPITAL) LETTER|LETTER SMALL CAPITAL) ([A-Z]{1,2})(?: WITH .*| BAR| DIGRAPH)?"
)


def _decomposed(character: str) -> str:
    return "".join(one for one in unicodedata.normalize("NFKD", character) if not unicodedata.combining(one))


def _plain(character: str) -> str:
    name = unicodedata.name(character, "")
    base = _decomposed(character)
    if base.isascii():
        return base.strip()
    if found := _LATIN.fullmatch(name):
        return found[2].lower() if found[1] == "SMALL" else found[2]
    return base if "GREEK" in name and unicodedata.category(character) in ("Ll", "Lu", "Lt") else character


def _code_points(ranges: str) -> list[int]:
    spans = ([int(end, 16) for end in span.split("-")] for span in ranges.split())
    return [point for span in spans for point in range(span[0], span[-1] + 1)]


@cache
def _replacements() -> dict[int, str]:
    table = {point: _plain(chr(point)) for point in _code_points(_REGULAR)}
    return table | {ord(word[0]): word[1:] for word in _IRREGULAR.split()}


@cache
def _revised_replacements() -> dict[int, str]:
    table = _replacements() | {point: _decomposed(chr(point)) for point in _code_points(_ADDED_IN_18)}
    return table | {ord(fraction): f" {table[ord(fraction)]}" for fraction in _FRACTIONS} | {ord("ℌ"): "H"}


def remove_accents(text: str, *, is_revised: bool) -> str:
    """Replace the characters of a text. With `is_revised`, the rules are those of PostgreSQL 18."""
    if text.isascii():
        return text
    replacements = _revised_replacements() if is_revised else _replacements()
    return converted(lambda piece: piece.translate(replacements), text)
