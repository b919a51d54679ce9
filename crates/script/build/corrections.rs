//! Our changes to Lua's sources.

use crate::Result;
use std::fs;
use std::path::Path;

/// A replacement for text that must occur exactly once in a file.
pub(crate) struct Correction {
    file: &'static str,
    old: &'static str,
    new: &'static str,
}

pub(crate) const CORRECTIONS: &[Correction] = &[
    // Lua hashes at most 31 bytes of a string, so creating many similar strings takes quadratic time. The hash
    // function stays the same, because it determines the order of `pairs` and `cjson.encode`.
    Correction {
        file: "lstring.c",
        old: "for (l1=l; l1>=step; l1-=step)",
        new: "countwork(L, l / 64); for (l1 = l; l1 > 0; l1--)",
    },
    // The hook that ends a script counts instructions, but one call of `table.sort` or `table.concat` can take as long as
    // a million. Creating strings and reading tables from C therefore bring the hook's next call closer.
    Correction {
        file: "lstate.h",
        old: "#define gt(L)",
        new: "#define countwork(L,n) \\
                  (L->hookcount = (size_t)L->hookcount > (size_t)(n) ? L->hookcount - (int)(n) : 1)
#define gt(L)",
    },
    Correction {
        file: "lapi.c",
        old: "setobj2s(L, L->top, luaH_getnum(hvalue(o), n));",
        new: "countwork(L, 1); setobj2s(L, L->top, luaH_getnum(hvalue(o), n));",
    },
    Correction {
        file: "lapi.c",
        old: "more = luaH_next(L, hvalue(t), L->top - 1);",
        new: "countwork(L, 1); more = luaH_next(L, hvalue(t), L->top - 1);",
    },
    // The collector could free a chunk's name while the first character is read (CVE-2025-49844). The name stays
    // on the stack until `open_func`, which never collects, stores it in the function.
    Correction {
        file: "lparser.c",
        old: "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
        new: "setsvalue2s(L, L->top, luaS_new(L, name));
              incr_top(L);
              luaX_setinput(L, &lexstate, z, rawtsvalue(L->top - 1));
              L->top--;",
    },
    // An error before the first token would read an uninitialised one.
    Correction {
        file: "lparser.c",
        old: "struct LexState lexstate;",
        new: "struct LexState lexstate = {0};",
    },
    // Twice the length of a delimiter such as `[==[` must fit into an `int` (CVE-2025-46819).
    Correction {
        file: "llex.c",
        old: "count++;",
        new: r#"if (++count >= (1 << 24)) luaX_lexerror(ls, "long string delimiter too long", 0);"#,
    },
];

impl Correction {
    pub(crate) fn apply(&self, directory: &Path) -> Result<()> {
        let path = directory.join(self.file);
        let text = fs::read_to_string(&path)?;

        let count = text.matches(self.old).count();
        if count != 1 {
            return Err(format!("{} contains `{}` {count} times, expected once", self.file, self.old).into());
        }
        Ok(fs::write(path, text.replace(self.old, self.new))?)
    }
}
