# The defaults of the container image, which sets WK_DEFAULTS to this file. They match the upstream WuKongIM images.
rootDir: /root/wukongim
httpAddr: 0.0.0.0:5001
