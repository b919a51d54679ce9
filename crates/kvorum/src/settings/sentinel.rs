//! The settings of the Sentinel listener.

use super::Setting;
use super::parse::{address, optional, sentinel_name, show_yes_no, yes_no};

pub(super) const ADDRESS: Setting = Setting {
    name: "sentinel",
    value: "ADDR",
    default: "",
    help: "Listen address for clients that find their server through Redis Sentinel. If unset, this listener is disabled.",
    set: |settings, text| optional(text, address).map(|address| settings.sentinel = address),
    get: |settings| settings.sentinel.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const NAME: Setting = Setting {
    name: "sentinel_name",
    value: "NAME",
    default: "mymaster",
    help: "Service name under which Sentinel clients find the namespace 0. The names of the namespaces are service names too,\n\
           and take precedence. The names 1 to 15 are not allowed.",
    set: |settings, text| sentinel_name(text).map(|name| settings.sentinel_name = name),
    get: |settings| settings.sentinel_name.clone(),
    quoted: true,
};

pub(super) const MASTERS: Setting = Setting {
    name: "sentinel_masters",
    value: "all|one",
    default: "all",
    help: "What `SENTINEL MASTERS` lists: all services that the user may see, or only `sentinel_name`, for clients such as Ray that require exactly one.",
    set: |settings, text| {
        settings.sentinel_lists_all = match text {
            "all" => true,
            "one" => false,
            _ => return Err("all or one".to_owned()),
        };
        Ok(())
    },
    get: |settings| if settings.sentinel_lists_all { "all" } else { "one" }.to_owned(),
    quoted: true,
};

pub(super) const AUTH: Setting = Setting {
    name: "sentinel_auth",
    value: "yes|no",
    default: "yes",
    help: "Require the same authentication at `sentinel` as at `resp`. With `no`, clients need no password to learn the addresses\n\
           of the nodes and the names of the namespaces.",
    set: |settings, text| yes_no(text).map(|flag| settings.sentinel_auth = flag),
    get: |settings| show_yes_no(settings.sentinel_auth),
    quoted: true,
};
